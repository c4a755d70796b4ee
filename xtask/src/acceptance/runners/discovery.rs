//! Test discovery by scanning the source, without compiling.

use anyhow::{Result, ensure};

use crate::acceptance::{Context, Measurements};
use crate::tree::Tree;

/// Checks that the named tests exist. This is the small form of a test-backed item:
/// `cargo test --workspace` runs the tests themselves.
pub fn run(context: &Context, package: &str, names: &[&str]) -> Result<Measurements> {
    let tree = Tree::read(&context.root)?;
    let tests = tests(&tree, &format!("crates/{}", package.trim_start_matches("kontiki-")));
    let mut count = 0;
    for name in names {
        let matching = tests.iter().filter(|test| test.contains(name)).count();
        ensure!(matching > 0, "{package} has no test {name}");
        count += matching;
    }
    Ok(Measurements::from_iter([
        ("tests".to_string(), count.into()),
        ("how".to_string(), "cargo test runs them".into()),
    ]))
}

/// Lists a package's tests as `cargo test` names them, omitting inline modules.
fn tests(tree: &Tree, dir: &str) -> Vec<String> {
    let files = tree.rust().filter_map(|(path, text)| {
        Some((path.strip_prefix(dir)?.strip_prefix('/')?.strip_suffix(".rs")?, text))
    });
    files
        .flat_map(|(path, text)| {
            let file = path.trim_start_matches("src/").trim_start_matches("tests/it/");
            let module = file.trim_end_matches("/mod").replace('/', "::");
            functions(text).map(move |name| format!("{module}::{name}"))
        })
        .collect()
}

/// Returns the names of the `#[test]` functions.
fn functions(text: &str) -> impl Iterator<Item = &str> {
    text.split("#[test]").skip(1).filter_map(|rest| {
        let (_, rest) = rest.split_once("fn ")?;
        rest.split_once('(').map(|(name, _)| name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_tests_with_module_paths() {
        let tree = Tree::from_files(&[
            ("crates/kontiki/tests/it/mr/words.rs", "#[test]\nfn one() {}\nfn helper() {}"),
            ("crates/kontiki/src/a/mod.rs", "mod tests { #[test] #[ignore] fn two() {} }"),
            ("crates/kontiki-other/src/b.rs", "#[test] fn three() {}"),
        ]);
        assert_eq!(tests(&tree, "crates/kontiki"), ["a::two", "mr::words::one"]);
    }
}
