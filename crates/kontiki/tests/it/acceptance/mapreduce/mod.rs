//! MapReduce under a memory limit, and with mrjob.

mod large_sort;
mod mrjob;
