//! Typed values of cells: nulls, numbers and dates, and the evidence for a column's notation.

pub(super) mod date;
pub(super) mod decimal;
pub(super) mod evidence;
pub(super) mod number;
pub(super) mod values;
