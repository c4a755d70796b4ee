//! Scraping of the nodes' Prometheus metrics.

use anyhow::{Context as _, Result, ensure};
use std::collections::BTreeMap;
use std::time::Duration;

use crate::support::Cluster;
use crate::support::http;

const TIMEOUT: Duration = Duration::from_secs(10);

/// A cumulative histogram summed over nodes, keyed by upper bound in microseconds.
#[derive(Default, Debug)]
pub struct Histogram(BTreeMap<u64, u64>);

/// The `+Inf` bucket.
const UNBOUNDED: u64 = u64::MAX;

impl Histogram {
    /// Scrapes `kontiki_NAME_seconds` from all nodes.
    pub fn fetch(cluster: &Cluster, name: &str) -> Result<Histogram> {
        let mut all = Histogram::default();
        for node in &cluster.nodes {
            let page = page(&node.http).with_context(|| format!("metrics of node {}", node.id))?;
            all.add(&page, name)?;
        }
        ensure!(!all.0.is_empty(), "no node has a histogram {name}");
        Ok(all)
    }

    fn add(&mut self, page: &str, name: &str) -> Result<()> {
        let head = format!("kontiki_{name}_seconds_bucket{{le=\"");
        for line in page.lines() {
            let Some(rest) = line.strip_prefix(&head) else { continue };
            let (bound, count) = rest.split_once("\"}").context("a bucket has a bound")?;
            let bound = match bound {
                "+Inf" => UNBOUNDED,
                seconds => (seconds.parse::<f64>()? * 1e6).round() as u64,
            };
            *self.0.entry(bound).or_default() += count.trim().parse::<u64>()?;
        }
        Ok(())
    }

    /// Returns the observations made since `before`.
    pub fn since(&self, before: &Histogram) -> Histogram {
        let subtract = |(bound, count): (&u64, &u64)| {
            (*bound, count - before.0.get(bound).copied().unwrap_or_default())
        };
        Histogram(self.0.iter().map(subtract).collect())
    }

    pub fn count(&self) -> u64 {
        self.0.get(&UNBOUNDED).copied().unwrap_or_default()
    }

    /// Returns the upper bound in milliseconds of the bucket that holds quantile `share`, or `None`
    /// for `+Inf`.
    pub fn quantile_ms(&self, quantile: f64) -> Option<f64> {
        let rank = (self.count() as f64 * quantile).ceil() as u64;
        let found = self.0.iter().find(|(_, count)| **count >= rank)?;
        (*found.0 != UNBOUNDED).then_some(*found.0 as f64 / 1e3)
    }

    /// Formats the non-empty buckets as `bound in ms: observations`.
    pub fn format_buckets(&self) -> String {
        let mut before = 0;
        let mut words = Vec::new();
        for (bound, count) in &self.0 {
            if *count > before {
                let bound = match *bound {
                    UNBOUNDED => "more".to_string(),
                    bound => format!("{}", bound as f64 / 1e3),
                };
                words.push(format!("{bound}: {}", count - before));
            }
            before = *count;
        }
        words.join(", ")
    }
}

/// One scrape of a node's metrics. Labels are part of a metric's name.
pub struct Scrape(BTreeMap<String, f64>);

impl Scrape {
    /// Scrapes the node at index `node`.
    pub fn fetch(cluster: &Cluster, node: usize) -> Result<Scrape> {
        let node = &cluster.nodes[node];
        let page = page(&node.http).with_context(|| format!("metrics of node {}", node.id))?;
        Ok(Scrape::read(&page))
    }

    fn read(page: &str) -> Scrape {
        let pairs = page.lines().filter_map(|line| {
            let (name, value) = line.split_once(' ')?;
            let name = name.strip_prefix("kontiki_").unwrap_or(name);
            Some((name.to_owned(), value.trim().parse().ok()?))
        });
        Scrape(pairs.collect())
    }

    /// Returns a metric by its name without the `kontiki_` prefix, or 0 if it is absent.
    pub fn get(&self, name: &str) -> f64 {
        self.0.get(name).copied().unwrap_or_default()
    }
}

/// Returns the maximum of the gauge `kontiki_NAME` over all nodes and labels, or 0 if it is absent.
pub fn max_gauge(cluster: &Cluster, name: &str) -> Result<u64> {
    let mut largest = 0;
    for node in &cluster.nodes {
        let page = page(&node.http).with_context(|| format!("metrics of node {}", node.id))?;
        largest = largest.max(max_gauge_in(&page, name));
    }
    Ok(largest)
}

fn max_gauge_in(page: &str, name: &str) -> u64 {
    let head = format!("kontiki_{name}{{");
    let found = page.lines().filter(|line| line.starts_with(&head));
    let values = found.filter_map(|line| line.rsplit_once(' ')?.1.parse().ok());
    values.max().unwrap_or(0)
}

fn page(address: &str) -> Result<String> {
    Ok(http::get(address, "/metrics", TIMEOUT)?.body)
}

#[cfg(test)]
mod tests {
    use super::{Histogram, Scrape, max_gauge_in};

    const PAGE: &str = "kontiki_move_freeze_seconds_bucket{le=\"0.01\"} 3\n\
                        kontiki_move_freeze_seconds_bucket{le=\"0.05\"} 9\n\
                        kontiki_move_freeze_seconds_bucket{le=\"+Inf\"} 10\n\
                        kontiki_other_seconds_bucket{le=\"0.01\"} 77\n";

    #[test]
    fn parses_samples() {
        let counters = Scrape::read(
            "# HELP kontiki_frames_sent Frames\nkontiki_frames_sent_total 12\n\
             kontiki_raft_term{group=\"1\"} 3\nprocess_cpu_seconds_total 1.5\n",
        );
        assert_eq!(counters.get("frames_sent_total"), 12.0);
        assert_eq!(counters.get("process_cpu_seconds_total"), 1.5);
        assert_eq!(counters.get("other"), 0.0);
    }

    #[test]
    fn max_gauge_spans_labels() {
        let page = "kontiki_sent_bytes{id=\"1\"} 7\nkontiki_sent_bytes{id=\"2\"} 30\n\
                    kontiki_sent_bytes_more{id=\"1\"} 99\n";
        assert_eq!(max_gauge_in(page, "sent_bytes"), 30);
        assert_eq!(max_gauge_in(page, "other"), 0);
    }

    #[test]
    fn computes_quantiles_from_buckets() {
        let mut histogram = Histogram::default();
        histogram.add(PAGE, "move_freeze").expect("well-formed");
        assert_eq!(histogram.count(), 10);
        assert_eq!(histogram.quantile_ms(0.3), Some(10.0));
        assert_eq!(histogram.quantile_ms(0.9), Some(50.0));
        assert_eq!(histogram.quantile_ms(0.99), None);
        assert_eq!(histogram.format_buckets(), "10: 3, 50: 6, more: 1");
        assert_eq!(histogram.since(&histogram).count(), 0);
    }
}
