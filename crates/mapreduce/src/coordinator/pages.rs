//! HTML status pages, rendered from the JSON status. User-supplied text is escaped.

use serde_json::Value;

const STYLE: &str = "body{font:15px/1.45 system-ui,sans-serif;margin:2em auto;max-width:80em;padding:0 1em;\
     color:#1b1f24}h1{font-size:1.5em}h2{font-size:1.2em;margin:1.6em 0 .4em}h3{font-size:1em;margin:1em 0 .3em}\
     table{border-collapse:collapse}td,th{padding:.25em .8em;text-align:left;vertical-align:top;\
     white-space:nowrap}td:last-child{white-space:pre-wrap;overflow-wrap:anywhere}\
     th{color:#57606a;font-weight:600}\
     tr:nth-child(even){background:#f6f8fa}small{color:#57606a;font-weight:400}\
     .state{border-radius:1em;padding:.1em .7em;font-size:.85em;color:#fff;background:#57606a}\
     .running{background:#0969da}.done,.passed{background:#1a7f37}.failed{background:#cf222e}\
     .cancelled{background:#9a6700}.line{width:30em;min-width:12em;position:relative}\
     .line i{position:absolute;top:.45em;height:.8em;border-radius:.2em;min-width:2px}\
     pre{background:#f6f8fa;padding:.8em;overflow:auto;white-space:pre-wrap}\
     .error{border-left:.3em solid #cf222e}";

const PHASE: [&str; 10] = [
    "total",
    "waiting",
    "running",
    "done",
    "attempts",
    "backups",
    "reruns",
    "failed",
    "lost",
    "skipped_records",
];

/// Renders the overview of all jobs and workers.
pub(super) fn all(status: &Value) -> String {
    let mut body = "<h1>Kontiki MapReduce</h1>".to_owned();
    let jobs = list(&status["jobs"]);
    if jobs.is_empty() {
        body += "<p>No jobs yet.</p>";
    }
    for job in jobs.iter().rev() {
        let link = format!("<a href=\"/jobs/{}\">{}</a>", text(&job["job"]), text(&job["name"]));
        body += &format!("<h2>{link} {}</h2>{}", title(job), phases(job));
        body += &error(job);
        let columns = ["task", "attempt", "worker", "seconds", "permille", "backup", "status"];
        body += &section("Running", list(&job["running"]), &columns);
    }
    let columns = ["worker", "address", "slots", "running", "done", "failed"];
    body += &section("Workers", list(&status["workers"]), &columns);
    page("Kontiki MapReduce", &body, Some(2))
}

/// Renders one job with all its attempts.
pub(super) fn job(job: &Value) -> String {
    let name = text(&job["name"]);
    let mut body = format!("<p><a href=\"/\">All jobs</a></p><h1>{name} {}</h1>", title(job));
    body += &error(job);
    body += &phases(job);
    body += &timeline(list(&job["attempts"]));
    let columns = ["task", "attempt", "worker", "error"];
    body += &section("Errors", list(&job["errors"]), &columns);
    body += &stderr(list(&job["attempts"]));
    body += &section("Counters", list(&job["counters"]), &["group", "name", "sum"]);
    let is_running = job["state"] == "running";
    page(&format!("{name} - Kontiki MapReduce"), &body, is_running.then_some(5))
}

fn page(title: &str, body: &str, refresh_seconds: Option<u32>) -> String {
    let refresh = refresh_seconds.map_or(String::new(), |seconds| {
        format!("<meta http-equiv=\"refresh\" content=\"{seconds}\">")
    });
    format!(
        "<!doctype html><html lang=\"en\"><head><meta charset=\"utf-8\"><meta name=\"viewport\" \
         content=\"width=device-width\">{refresh}<title>{title}</title><style>{STYLE}</style></head>\
         <body>{body}</body></html>"
    )
}

fn title(job: &Value) -> String {
    let seconds = job["seconds"].as_f64().unwrap_or_default();
    format!("{} <small>{}, {seconds:.1} s</small>", state(&job["state"]), text(&job["job"]))
}

fn state(state: &Value) -> String {
    let state = text(state);
    format!("<span class=\"state {state}\">{state}</span>")
}

fn error(job: &Value) -> String {
    match &job["error"] {
        Value::String(_) => format!("<pre class=\"error\">{}</pre>", text(&job["error"])),
        _ => String::new(),
    }
}

fn phases(job: &Value) -> String {
    let header: Vec<String> =
        ["phase"].iter().chain(&PHASE).map(|name| name.replace('_', " ")).collect();
    let row = |phase: &&str| {
        let cells = PHASE.iter().map(|name| text(&job[*phase][*name]));
        std::iter::once((*phase).to_owned()).chain(cells).collect()
    };
    table(&header, ["maps", "reduces"].iter().map(row))
}

/// Renders a Gantt chart with one bar per attempt.
fn timeline(attempts: &[Value]) -> String {
    if attempts.is_empty() {
        return String::new();
    }
    let number = |entry: &Value, name: &str| entry[name].as_f64().unwrap_or_default();
    let end = attempts.iter().map(|attempt| number(attempt, "to_seconds")).fold(0.001, f64::max);
    let header = ["task", "worker", "state", "seconds", "timeline"];
    let rows = attempts.iter().map(|attempt| {
        let (from, to) = (number(attempt, "from_seconds"), number(attempt, "to_seconds"));
        let search = if attempt["search"] == true { " (bad record probe)" } else { "" };
        let bar = format!(
            "</td><td class=\"line\"><i class=\"{}\" style=\"left:{:.2}%;width:{:.2}%\"></i>",
            text(&attempt["state"]),
            from / end * 100.0,
            (to - from) / end * 100.0
        );
        vec![
            text(&attempt["task"]) + search,
            text(&attempt["worker"]),
            state(&attempt["state"]),
            // `table` cannot set a class on a cell, so `bar` closes this cell and opens its own.
            format!("{:.2}{bar}", to - from),
        ]
    });
    format!("<h3>Attempts</h3>{}", table(&header.map(str::to_owned), rows))
}

/// Renders the stderr of each attempt's commands.
fn stderr(attempts: &[Value]) -> String {
    let with_stderr = attempts.iter().filter(|attempt| attempt["stderr"] != "");
    let sections = with_stderr.map(|attempt| {
        format!(
            "<p>{} <small>attempt {}, {}</small></p><pre>{}</pre>",
            text(&attempt["task"]),
            text(&attempt["attempt"]),
            text(&attempt["state"]),
            text(&attempt["stderr"])
        )
    });
    let sections: String = sections.collect();
    if sections.is_empty() { sections } else { format!("<h3>Standard error</h3>{sections}") }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn section(title: &str, rows: &[Value], columns: &[&str]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let header: Vec<String> = columns.iter().map(|name| (*name).to_owned()).collect();
    let cells = |row: &Value| columns.iter().map(|name| text(&row[*name])).collect();
    format!("<h3>{title}</h3>{}", table(&header, rows.iter().map(cells)))
}

fn table(header: &[String], rows: impl Iterator<Item = Vec<String>>) -> String {
    let row = |cells: &[String], tag: &str| {
        let cells = cells.iter().map(|cell| format!("<{tag}>{cell}</{tag}>"));
        format!("<tr>{}</tr>", cells.collect::<String>())
    };
    let body: String = rows.map(|cells| row(&cells, "td")).collect();
    format!("<table>{}{body}</table>", row(header, "th"))
}

/// Formats a JSON value as escaped HTML that is also safe inside a quoted attribute.
fn text(value: &Value) -> String {
    let plain = match value {
        Value::String(text) => text.clone(),
        Value::Number(number) => match number.as_f64() {
            Some(real) if !number.is_i64() && !number.is_u64() => format!("{real:.2}"),
            _ => number.to_string(),
        },
        Value::Null => String::new(),
        other => other.to_string(),
    };
    let escaped = plain.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    escaped.replace('"', "&quot;").replace('\'', "&#39;")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn escapes_user_text() {
        let markup = "<script>alert(\"x\")</script>'&";
        let attempt = json!({
            "task": "map 0", "attempt": "1", "worker": "w", "state": "failed", "search": false,
            "from_seconds": 1.0, "to_seconds": 2.0, "stderr": markup,
        });
        let mut status = json!({
            "job": "1-2", "name": markup, "state": "failed", "error": markup, "seconds": 2.0,
            "maps": {"total": 1}, "reduces": {"total": 0}, "attempts": [attempt],
            "counters": [{"group": markup, "name": markup, "sum": 1}],
            "errors": [{"task": "map 0", "attempt": "1", "worker": "w", "error": markup}],
            "running": [{"task": "map 0", "status": markup}],
        });
        let pages = [job(&status), all(&json!({"jobs": [status.clone()], "workers": []}))];
        for page in &pages {
            assert!(!page.contains("<script") && page.contains("&lt;script&gt;"), "{page}");
            assert!(!page.contains("alert(\""), "{page}");
        }
        assert!(pages[0].contains("left:50.00%;width:50.00%") && !pages[0].contains("refresh"));
        status["state"] = "running".into();
        assert!(job(&status).contains("refresh"));
    }
}
