//! Evaluation of licence expressions against an allowlist.

use spdx::{Expression, Licensee, ParseMode};

/// Licences compatible with ours (MIT OR Apache-2.0).
const ALLOWED: [&str; 15] = [
    "MIT",
    "MIT-0",
    "Apache-2.0",
    "Apache-2.0 WITH LLVM-exception",
    "BSD-1-Clause",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "ISC",
    "0BSD",
    "Zlib",
    "Unicode-3.0",
    "Unlicense",
    // Waives all rights.
    "CC0-1.0",
    // Imposes nothing on binaries.
    "BSL-1.0",
    // Like BSD-3-Clause, but also requires marking modified versions.
    "bzip2-1.0.6",
];

/// Returns whether allowed licences alone satisfy an expression (SPDX, or the legacy `A/B`).
pub fn is_allowed(expression: &str) -> bool {
    let allowed = ALLOWED.map(|name| Licensee::parse(name).expect("a valid SPDX identifier"));
    let mode =
        ParseMode { allow_slash_as_or_operator: true, allow_deprecated: true, ..ParseMode::STRICT };
    Expression::parse_mode(expression, mode).is_ok_and(|expression| {
        expression.evaluate(|required| allowed.iter().any(|licence| licence.satisfies(required)))
    })
}

#[cfg(test)]
mod tests {
    use super::is_allowed;

    #[test]
    fn accepts_any_allowed_alternative() {
        for expression in [
            "MIT",
            "MIT OR Apache-2.0",
            "MIT/Apache-2.0",
            "GPL-2.0 OR MIT",
            "(MIT OR Apache-2.0) AND Unicode-3.0",
            "Apache-2.0 WITH LLVM-exception OR GPL-3.0-only",
        ] {
            assert!(is_allowed(expression), "{expression}");
        }
    }

    #[test]
    fn rejects_disallowed_and_malformed_expressions() {
        for expression in [
            "GPL-3.0-only",
            "MIT AND GPL-2.0",
            "none stated",
            "",
            "(MIT",
            "AGPL-3.0 WITH x",
            "MIT MIT",
        ] {
            assert!(!is_allowed(expression), "{expression}");
        }
    }
}
