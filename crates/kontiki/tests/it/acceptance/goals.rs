//! Speed goals, which a run reports but does not enforce.
//!
//! A duration, or a ratio to another product, depends on the machine as much as on the code. Counts,
//! and ratios of Kontiki to itself, do not, so those are assertions.

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::Measurements;

/// The measurement that lists the missed goals. `cargo xtask acceptance` looks for it.
const MISSED: &str = "missed_goals";

/// A bound on the measurement of this name.
#[derive(Clone, Copy)]
pub(super) enum Goal {
    AtLeast(&'static str, f64),
    AtMost(&'static str, f64),
}

/// Adds the goals that they miss to the measurements. Fails if a goal's measurement is absent.
pub(super) fn report(mut measurements: Measurements, goals: &[Goal]) -> Result<Measurements> {
    let mut missed = Vec::new();
    for goal in goals {
        let (Goal::AtLeast(name, bound) | Goal::AtMost(name, bound)) = *goal;
        let value = measurements.get(name).and_then(Value::as_f64);
        let value = value.with_context(|| format!("{name} was not measured"))?;
        match goal {
            Goal::AtLeast(..) if value < bound => missed.push(format!("{name}: {value} < {bound}")),
            Goal::AtMost(..) if value > bound => missed.push(format!("{name}: {value} > {bound}")),
            _ => {}
        }
    }
    if !missed.is_empty() {
        measurements.insert(MISSED.to_owned(), missed.into());
    }
    Ok(measurements)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const GOALS: [Goal; 2] = [Goal::AtLeast("rate", 5.0), Goal::AtMost("ms", 0.5)];

    fn missed(measurements: Value) -> Result<Option<Value>> {
        Ok(report(serde_json::from_value(measurements)?, &GOALS)?.remove(MISSED))
    }

    #[test]
    fn lists_only_missed_goals() {
        assert_eq!(missed(json!({"rate": 5, "ms": 0.5})).unwrap(), None);
        let both = json!(["rate: 4.9 < 5", "ms: 0.6 > 0.5"]);
        assert_eq!(missed(json!({"rate": 4.9, "ms": 0.6})).unwrap(), Some(both));
    }

    #[test]
    fn absent_measurement_is_an_error() {
        assert!(missed(json!({"rate": 5})).is_err());
    }
}
