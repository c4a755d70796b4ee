//! The embedded files of the front end.

use axum::Router;
use axum::http::header;
use axum::routing::get;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use sha2::{Digest, Sha256};

/// The style sheet, which the MapReduce coordinator's pages share.
pub const STYLESHEET: &str = include_str!("../web/console.css");

macro_rules! scripts {
    ($($name:literal),+) => { [$(($name, include_str!(concat!("../web/", $name)))),+] };
}

/// The modules of the Raft view, each after those that it imports. A replay joins them into one.
const SHARED_SCRIPTS: [(&str, &str); 8] = scripts!(
    "dom.js",
    "format.js",
    "widgets.js",
    "election.js",
    "ring.js",
    "divergence.js",
    "logs.js",
    "raft-view.js"
);

const CONSOLE_SCRIPTS: [(&str, &str); 10] = scripts!(
    "api.js",
    "chart.js",
    "events.js",
    "keys.js",
    "main.js",
    "overview.js",
    "performance.js",
    "playground.js",
    "raft.js",
    "slots.js"
);

/// Returns the routes of the pages. They hold no data, so they need no login.
pub fn pages<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let documents = [
        ("/".to_owned(), "text/html; charset=utf-8", include_str!("../web/index.html")),
        ("/assets/console.css".to_owned(), "text/css; charset=utf-8", STYLESHEET),
        ("/assets/icon.svg".to_owned(), "image/svg+xml", include_str!("../web/icon.svg")),
    ];
    let scripts = SHARED_SCRIPTS.into_iter().chain(CONSOLE_SCRIPTS);
    let scripts = scripts
        .map(|(name, text)| (format!("/assets/{name}"), "text/javascript; charset=utf-8", text));
    documents.into_iter().chain(scripts).fold(Router::new(), |routes, (path, kind, text)| {
        routes.route(&path, get(async move || ([(header::CONTENT_TYPE, kind)], text)))
    })
}

/// Returns a self-contained page that replays a simulated run. `web/types.d.ts` defines the
/// recording.
pub fn replay_page(recording: &Value) -> String {
    let modules = SHARED_SCRIPTS.into_iter().chain(scripts!("replay.js"));
    let script: String = modules
        .flat_map(|(_, text)| text.split_inclusive('\n'))
        .filter(|line| !line.starts_with("import "))
        .collect();
    // No text in the data can end its element.
    let data = recording.to_string().replace('<', "\\u003c");
    let hash = |text: &str| STANDARD.encode(Sha256::digest(text));
    format!(
        "<!doctype html><html lang=\"en\"><head><meta charset=\"utf-8\">\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; \
         script-src 'sha256-{}'; style-src 'sha256-{}'\">\
         <meta name=\"viewport\" content=\"width=device-width\">\
         <title>Kontiki simulation</title><style>{STYLESHEET}</style></head><body>\
         <script type=\"application/json\" id=\"recording\">{data}</script>\
         <script type=\"module\">{script}</script></body></html>\n",
        hash(&script),
        hash(STYLESHEET),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recording_cannot_close_its_element() {
        let page = replay_page(&serde_json::json!({ "title": "</script><script>alert(1)" }));
        assert_eq!(page.matches("</script>").count(), 2);
    }
}
