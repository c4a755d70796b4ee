//! Checks that the generated command reference is up to date.

use std::path::Path;

use kontiki_commands::table;

/// Set `KONTIKI_REWRITE=1` to regenerate the page.
#[test]
fn command_reference_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/commands.md");
    if std::env::var_os("KONTIKI_REWRITE").is_some() {
        std::fs::write(&path, table::page()).expect("the page can be written");
    }
    let page = std::fs::read_to_string(&path).expect("the page is there");
    assert!(
        page == table::page(),
        "docs/reference/commands.md is out of date: run this with KONTIKI_REWRITE=1"
    );
}
