//! HTML status pages, rendered from the JSON status. User-supplied text is escaped.

use kontiki_console::STYLESHEET;
use serde_json::Value;

const PHASE_COLUMNS: [&str; 10] = [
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
pub(super) fn render_overview(status: &Value) -> String {
    let mut body = "<h1>Jobs</h1>".to_owned() + render_login(status);
    let jobs = as_list(&status["jobs"]);
    if jobs.is_empty() {
        body += "<p class=\"empty\">No jobs yet. Submit one with <code>kontiki mr run --coordinator</code>.</p>";
    }
    for job in jobs.iter().rev() {
        let link =
            format!("<a href=\"/jobs/{}\">{}</a>", to_html(&job["job"]), to_html(&job["name"]));
        body += &format!("<section class=\"card\"><h2>{link} {}</h2>", render_title(job));
        body += &render_profile(job);
        body += &render_phases(job);
        body += &render_error(job);
        let columns = ["task", "attempt", "worker", "seconds", "permille", "backup", "status"];
        body += &render_section("Running", as_list(&job["running"]), &columns);
        body += "</section>";
    }
    let columns = ["worker", "address", "slots", "running", "done", "failed"];
    body += &render_card(&render_section("Workers", as_list(&status["workers"]), &columns));
    render_page("Kontiki MapReduce", &body, Some(2))
}

/// Renders one job with all its attempts.
pub(super) fn render_job(job: &Value) -> String {
    let name = to_html(&job["name"]);
    let mut body =
        format!("<p><a href=\"/\">All jobs</a></p><h1>{name} {}</h1>", render_title(job));
    body += render_login(job);
    body += &render_card(&(render_profile(job) + &render_error(job) + &render_phases(job)));
    body += &render_card(&render_timeline(as_list(&job["attempts"])));
    let columns = ["task", "attempt", "worker", "error"];
    body += &render_card(&render_section("Errors", as_list(&job["errors"]), &columns));
    body += &render_card(&render_stderr(as_list(&job["attempts"])));
    body += &render_card(&render_section(
        "Counters",
        as_list(&job["counters"]),
        &["group", "name", "sum"],
    ));
    let is_running = job["state"] == "running";
    render_page(&format!("{name} - Kontiki MapReduce"), &body, is_running.then_some(5))
}

fn render_page(title: &str, body: &str, refresh_seconds: Option<u32>) -> String {
    let refresh = refresh_seconds.map_or(String::new(), |seconds| {
        format!("<meta http-equiv=\"refresh\" content=\"{seconds}\">")
    });
    format!(
        "<!doctype html><html lang=\"en\"><head><meta charset=\"utf-8\"><meta name=\"viewport\" \
         content=\"width=device-width\">{refresh}<title>{title}</title><style>{STYLESHEET}</style></head>\
         <body><header class=\"top\"><a class=\"brand\" href=\"/\">Kontiki</a><nav><a href=\"/\" \
         aria-current=\"page\">MapReduce jobs</a></nav></header><main class=\"jobs\">{body}</main>\
         </body></html>"
    )
}

fn render_card(content: &str) -> String {
    if content.is_empty() {
        String::new()
    } else {
        format!("<section class=\"card\">{content}</section>")
    }
}

fn render_login(status: &Value) -> &'static str {
    match status["redacted"] == true {
        true => "<p><a href=\"/login\">Log in</a> to see commands, paths and errors.</p>",
        false => "",
    }
}

fn render_profile(job: &Value) -> String {
    let row = |name: &str| match to_html(&job[name]) {
        value if value.is_empty() => value,
        value => format!("<tr><th>{name}</th><td>{value}</td></tr>"),
    };
    format!("<table>{}</table>", ["command", "input", "output", "started"].map(row).concat())
}

fn render_title(job: &Value) -> String {
    let seconds = job["seconds"].as_f64().unwrap_or_default();
    format!(
        "{} <small>{}, {seconds:.1} s</small>",
        render_state(&job["state"]),
        to_html(&job["job"])
    )
}

fn render_state(state: &Value) -> String {
    let state = to_html(state);
    format!("<span class=\"state {state}\">{state}</span>")
}

/// Renders a job's error, the reason for its wait, and the workers that it excludes.
fn render_error(job: &Value) -> String {
    let texts = [&job["error"], &job["wait_reason"]].into_iter();
    let texts = texts.filter(|text| text.as_str().is_some_and(|text| !text.is_empty()));
    let excluded = as_list(&job["excluded_workers"]).iter();
    let excluded = excluded.map(|worker| format!("worker {} is excluded", to_html(worker)));
    let lines = texts.map(to_html).chain(excluded).collect::<Vec<_>>().join("\n");
    if lines.is_empty() { lines } else { format!("<pre class=\"error\">{lines}</pre>") }
}

fn render_phases(job: &Value) -> String {
    let header: Vec<String> =
        ["phase"].iter().chain(&PHASE_COLUMNS).map(|name| name.replace('_', " ")).collect();
    let row = |phase: &&str| {
        let cells = PHASE_COLUMNS.iter().map(|name| to_html(&job[*phase][*name]));
        std::iter::once((*phase).to_owned()).chain(cells).collect()
    };
    render_table(&header, ["maps", "reduces"].iter().map(row))
}

/// Renders a Gantt chart with one bar per attempt.
fn render_timeline(attempts: &[Value]) -> String {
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
            to_html(&attempt["state"]),
            from / end * 100.0,
            (to - from) / end * 100.0
        );
        vec![
            to_html(&attempt["task"]) + search,
            to_html(&attempt["worker"]),
            render_state(&attempt["state"]),
            // `table` cannot set a class on a cell, so `bar` closes this cell and opens its own.
            format!("{:.2}{bar}", to - from),
        ]
    });
    format!("<h3>Attempts</h3>{}", render_table(&header.map(str::to_owned), rows))
}

/// Renders the stderr of each attempt's commands.
fn render_stderr(attempts: &[Value]) -> String {
    let with_stderr = attempts.iter().filter(|attempt| attempt["stderr"] != "");
    let sections = with_stderr.map(|attempt| {
        format!(
            "<p>{} <small>attempt {}, {}</small></p><pre>{}</pre>",
            to_html(&attempt["task"]),
            to_html(&attempt["attempt"]),
            to_html(&attempt["state"]),
            to_html(&attempt["stderr"])
        )
    });
    let sections: String = sections.collect();
    if sections.is_empty() { sections } else { format!("<h3>Standard error</h3>{sections}") }
}

fn as_list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn render_section(title: &str, rows: &[Value], columns: &[&str]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let header: Vec<String> = columns.iter().map(|name| (*name).to_owned()).collect();
    let cells = |row: &Value| columns.iter().map(|name| to_html(&row[*name])).collect();
    format!("<h3>{title}</h3>{}", render_table(&header, rows.iter().map(cells)))
}

fn render_table(header: &[String], rows: impl Iterator<Item = Vec<String>>) -> String {
    let row = |cells: &[String], tag: &str| {
        let cells = cells.iter().map(|cell| format!("<{tag}>{cell}</{tag}>"));
        format!("<tr>{}</tr>", cells.collect::<String>())
    };
    let body: String = rows.map(|cells| row(&cells, "td")).collect();
    format!("<table>{}{body}</table>", row(header, "th"))
}

/// Formats a JSON value as escaped HTML that is also safe inside a quoted attribute.
fn to_html(value: &Value) -> String {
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
            "job": "1-2", "name": markup, "command": markup, "state": "failed", "error": markup, "seconds": 2.0,
            "maps": {"total": 1}, "reduces": {"total": 0}, "attempts": [attempt],
            "counters": [{"group": markup, "name": markup, "sum": 1}],
            "errors": [{"task": "map 0", "attempt": "1", "worker": "w", "error": markup}],
            "running": [{"task": "map 0", "status": markup}],
        });
        let pages = [
            render_job(&status),
            render_overview(&json!({"jobs": [status.clone()], "workers": []})),
        ];
        for page in &pages {
            assert!(!page.contains("<script") && page.contains("&lt;script&gt;"), "{page}");
            assert!(!page.contains("alert(\""), "{page}");
        }
        let refresh = "http-equiv=\"refresh\"";
        assert!(pages[0].contains("left:50.00%;width:50.00%") && !pages[0].contains(refresh));
        status["state"] = "running".into();
        assert!(render_job(&status).contains(refresh));
    }
}
