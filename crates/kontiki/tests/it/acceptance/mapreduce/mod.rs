//! MapReduce under a memory limit, and beside other engines.

mod large_sort;
mod mrjob;
mod side_by_side;
