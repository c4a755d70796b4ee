//! The README's bar chart of throughput as a ratio to one Redis, as SVG.

use serde_json::Value;
use std::fmt::Write as _;

/// Each system's name in the results, its title and its colour.
const SYSTEMS: [(&str, &str, &str); 5] = [
    ("1-node", "Kontiki, 1 node", "#9cc7f0"),
    ("1-group", "3 nodes, 1 group", "#1f77d0"),
    ("3-groups", "3 nodes, 3 groups", "#0b3a6b"),
    ("redis-replicated", "Redis, 2 async replicas", "#9aa3ad"),
    ("etcd", "etcd, 3 nodes", "#d98324"),
];

const WIDTH: usize = 720;
/// The left edge of the bars.
const LEFT: usize = 190;
/// The top of the first bar, below the legend.
const TOP: usize = 76;
const LEGEND_COLUMNS: usize = 3;
/// The length of the longest bar.
const BAR_LENGTH_MAX: f64 = 480.0;
const BAR_HEIGHT: usize = 12;

/// Renders the results of `bench/ratio-to-redis.py`.
pub fn render(results: &Value) -> String {
    let workloads = results["workloads"].as_array().map_or(&[][..], Vec::as_slice);
    let ratios = |workload: &Value| SYSTEMS.map(|(system, ..)| workload["ratios"][system].as_f64());
    let scale = BAR_LENGTH_MAX / workloads.iter().flat_map(ratios).flatten().fold(1.0, f64::max);
    let row_height = |workload| (ratios(workload).iter().flatten().count() + 1) * BAR_HEIGHT;
    let height = TOP + workloads.iter().map(row_height).sum::<usize>();
    let one = LEFT as f64 + scale;
    // The background is opaque, so that the chart reads the same on light and dark pages.
    let mut out = format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" width="{WIDTH}" font-family="sans-serif" font-size="13" fill="#24292f">
<title>Throughput as a ratio to the faster of Redis and Valkey, each syncing every write</title>
<rect width="100%" height="100%" rx="6" fill="#fff"/>
<path d="M{one:.0} {} V{}" stroke="#57606a" stroke-dasharray="3 3"/>
<text x="{one:.0}" y="{}" text-anchor="end" font-size="11">the faster of one Redis and one Valkey</text>
"##,
        TOP - 6,
        height - 6,
        TOP - 10,
    );
    for (at, (_, title, colour)) in SYSTEMS.iter().enumerate() {
        let (x, y) = (LEFT + at % LEGEND_COLUMNS * 180, 12 + at / LEGEND_COLUMNS * 20);
        let _ = writeln!(out, r#"<rect x="{x}" y="{y}" width="12" height="12" fill="{colour}"/>"#);
        let _ = writeln!(out, r#"<text x="{}" y="{}">{title}</text>"#, x + 17, y + 11);
    }
    let mut top = TOP;
    for workload in workloads {
        let name = workload["name"].as_str().unwrap_or_default().replace('`', "");
        let (x, y) = (LEFT - 10, top + row_height(workload) / 2 - 2);
        let _ = writeln!(out, r#"<text x="{x}" y="{y}" text-anchor="end">{name}</text>"#);
        let bars = ratios(workload).into_iter().zip(SYSTEMS);
        let bars = bars.filter_map(|(ratio, (.., colour))| Some((ratio?, colour)));
        for (at, (ratio, colour)) in bars.enumerate() {
            out += &bar(top + at * BAR_HEIGHT, ratio * scale, colour, ratio);
        }
        top += row_height(workload);
    }
    out + "</svg>\n"
}

fn bar(y: usize, length: f64, colour: &str, ratio: f64) -> String {
    format!(
        r#"<rect x="{LEFT}" y="{y}" width="{length:.0}" height="{}" fill="{colour}"/>
<text x="{:.0}" y="{}" font-size="11">{ratio:.2}</text>
"#,
        BAR_HEIGHT - 1,
        LEFT as f64 + length + 4.0,
        y + BAR_HEIGHT - 2,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn scales_bars_to_the_longest_and_omits_missing_ones() {
        let ratios = json!({"3-groups": 0.5, "redis-replicated": 2.0});
        let chart = render(&json!({"workloads": [{"name": "`SET`", "ratios": ratios}]}));
        assert!(chart.contains(">SET<"), "{chart}");
        assert!(chart.contains(r#"y="76" width="120""#), "{chart}");
        assert!(chart.contains(r#"y="88" width="480""#), "{chart}");
        assert!(!chart.contains(r#"y="100""#), "{chart}");
    }
}
