use super::{Kind, Source};

fn words(text: &str) -> Vec<&str> {
    let source = Source::scan(text);
    source.tokens.iter().filter(|token| token.kind == Kind::Word).map(|token| token.text).collect()
}

fn paths(text: &str) -> Vec<String> {
    Source::scan(text).paths().into_iter().map(|(path, _)| path).collect()
}

#[test]
fn skips_strings_and_comments() {
    let text = r##"let a = "fs \" net"; let b = r#"thread " x"#; // tokio
        /* std /* nested */ net */ let c = b"rand"; let d = 'x'; let e = '\''; let f = '\u{7f}';"##;
    assert_eq!(
        words(text),
        ["let", "a", "let", "b", "let", "c", "let", "d", "let", "e", "let", "f"]
    );
}

#[test]
fn doc_comments_are_comments() {
    let source = Source::scan("//! ä\n/// b\nfn f() {} // c\n/* d\ne */");
    let lines: Vec<usize> = source.comments.iter().map(|comment| comment.line).collect();
    assert_eq!((lines, source.tokens.len()), (vec![1, 2, 3, 4, 5], 6));
}

#[test]
fn expands_use_groups() {
    let found = paths("use std::{collections::BTreeMap, fs::{self, File}, io as input};");
    assert_eq!(
        found,
        ["use", "std::collections::BTreeMap", "std::fs::self", "std::fs::File", "std::io"]
    );
}

#[test]
fn finds_paths_in_expressions() {
    assert!(
        paths("let now = std::time::Instant::now();").contains(&"std::time::Instant::now".into())
    );
}

#[test]
fn strips_test_items() {
    let text =
        "use a::b; #[cfg(test)] mod tests { fn f() { g(); } } #[cfg(test)] use c::d; fn h() {}";
    let remaining: Vec<String> =
        Source::scan(text).without_tests().paths().into_iter().map(|(path, _)| path).collect();
    assert_eq!(remaining, ["use", "a::b", "fn", "h"]);
}

#[test]
fn keeps_items_gated_by_test_or_feature() {
    let text = "#[cfg(any(test, feature = \"x\"))] fn kept() {}";
    let source = Source::scan(text).without_tests();
    assert_eq!(source.lines_of(&["fn", "kept"]), [1]);
}

#[test]
fn counts_lines_in_literals_and_comments() {
    let text = "let a = \"x\ny\";\n/* 1\n2 */\nfn f() {}";
    assert_eq!(Source::scan(text).lines_of(&["fn", "f"]), [5]);
}

#[test]
fn splits_imports_from_other_code() {
    let text = "use a::{b::{self, C as D,}, e::*}; fn f() -> impl T + use<> { super::g::h() }";
    let (imports, body) = Source::scan(text).split_imports();
    let imports: Vec<String> = imports
        .iter()
        .map(|import| format!("{} {}", import.path.join("::"), import.name))
        .collect();
    assert_eq!(imports, ["a::b::self self", "a::b::C D", "a::e::* *"]);
    assert_eq!(body.relative_paths(), [["super", "g", "h"]]);
}
