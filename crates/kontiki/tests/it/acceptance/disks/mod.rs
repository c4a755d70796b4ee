//! Large data sets, long runs and disk faults.

mod amplification;
mod catch_up;
mod disk_use;
mod faults;
mod large_data;
mod lost_disks;
mod overwrite;
mod restart;
