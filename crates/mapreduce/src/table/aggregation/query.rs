//! Aggregate queries.

use serde::{Deserialize, Serialize};

/// An aggregate function.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Function {
    /// The number of rows, or of non-null values in a column.
    Count,
    /// The sum of a column.
    Sum,
    /// The average of a column.
    Average,
    /// The minimum of a column.
    Minimum,
    /// The maximum of a column.
    Maximum,
}

/// A query with a single aggregate. See [`Aggregation`] for the general form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// The aggregate function.
    pub function: Function,
    /// The grouping columns, by name or 1-based position. If empty, all rows form one group.
    pub by: Vec<String>,
    /// The column to aggregate.
    pub of: Option<String>,
}

/// An aggregate over a group's rows. Columns are given by name or 1-based position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Aggregate {
    /// The number of rows.
    Rows,
    /// A function of a column's non-null values.
    Of(Function, String),
    /// The number of distinct non-null values in a column, compared as text.
    Distinct(String),
}

impl Aggregate {
    pub(super) fn column(&self) -> Option<&String> {
        match self {
            Self::Rows => None,
            Self::Of(_, column) | Self::Distinct(column) => Some(column),
        }
    }

    /// Returns the function that merges partial results.
    pub(super) fn function(&self) -> Function {
        match self {
            Self::Of(function, _) => *function,
            Self::Rows | Self::Distinct(_) => Function::Count,
        }
    }

    /// Returns the prefix of the result column's name.
    pub(super) fn label(&self) -> &'static str {
        match (self, self.function()) {
            (Self::Distinct(_), _) => "distinct",
            (_, Function::Count) => "count",
            (_, Function::Sum) => "sum",
            (_, Function::Average) => "avg",
            (_, Function::Minimum) => "min",
            (_, Function::Maximum) => "max",
        }
    }
}

/// A query that computes several aggregates in one pass.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredAggregation")]
#[non_exhaustive]
pub struct Aggregation {
    /// The grouping columns, by name or 1-based position. If empty, all rows form one group.
    pub by: Vec<String>,
    /// The aggregates, in output order.
    pub aggregates: Vec<Aggregate>,
    /// A limit to the groups with the largest first aggregate. It needs a single reduce task.
    pub top: Option<u64>,
}

/// An aggregation in a coordinator's journal. Released versions stored a [`Query`].
#[derive(Deserialize)]
#[serde(untagged)]
enum StoredAggregation {
    Current { by: Vec<String>, aggregates: Vec<Aggregate>, top: Option<u64> },
    Released(Query),
}

impl From<StoredAggregation> for Aggregation {
    fn from(stored: StoredAggregation) -> Self {
        match stored {
            StoredAggregation::Current { by, aggregates, top } => Self { by, aggregates, top },
            StoredAggregation::Released(query) => query.into(),
        }
    }
}

impl From<Query> for Aggregation {
    fn from(Query { function, by, of }: Query) -> Self {
        let aggregate = of.map_or(Aggregate::Rows, |column| Aggregate::Of(function, column));
        Self { by, aggregates: vec![aggregate], top: None }
    }
}

impl Aggregation {
    /// Returns the columns to read: the grouping columns, then those of the aggregates.
    pub(super) fn columns(&self) -> Vec<String> {
        self.by
            .iter()
            .chain(self.aggregates.iter().filter_map(Aggregate::column))
            .cloned()
            .collect()
    }

    /// Iterates over the aggregates, each with its index in [`Aggregation::columns`]. The index of
    /// an aggregate without a column is meaningless.
    pub(super) fn with_indexes(&self) -> impl Iterator<Item = (&Aggregate, usize)> {
        self.aggregates.iter().scan(self.by.len(), |next, aggregate| {
            let index = *next;
            *next += usize::from(aggregate.column().is_some());
            Some((aggregate, index))
        })
    }
}
