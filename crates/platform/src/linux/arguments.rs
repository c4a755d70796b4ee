//! The memory from which `/proc/PID/cmdline` is read.

use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::{env, fs, io};

/// The position of `arg_start` among the fields of `/proc/PID/stat` that follow the command's name.
const ARGUMENTS_FIELD: usize = 45;

pub(crate) fn mask_argument(index: usize, range: Range<usize>) -> io::Result<()> {
    let stat = fs::read("/proc/self/stat")?;
    let stat = String::from_utf8_lossy(&stat);
    let field = stat.rsplit(')').next().and_then(|it| it.split_whitespace().nth(ARGUMENTS_FIELD));
    let start: u64 = field.and_then(|it| it.parse().ok()).ok_or(io::ErrorKind::Unsupported)?;
    let arguments: Vec<_> = env::args_os().collect();
    let offset: usize = arguments[..index].iter().map(|argument| argument.len() + 1).sum();
    let (address, expected) = (start + offset as u64, arguments[index].as_encoded_bytes());
    let memory = fs::File::options().read(true).write(true).open("/proc/self/mem")?;
    // Under a loader or an emulator, the kernel's arguments are not those of the program.
    let mut found = vec![0; expected.len()];
    memory.read_exact_at(&mut found, address)?;
    if found != expected {
        return Err(io::ErrorKind::Unsupported.into());
    }
    memory.write_all_at(&vec![b'*'; range.len()], address + range.start as u64)
}
