//! The keys that a write needs before it executes. A blind write needs none.

use bytes::Bytes;

use crate::command::run::WriteRun;
use crate::command::scripts::ExecScripts;
use crate::command::{Parsed, Write};

/// Visits the declared keys that a write is likely to read.
pub(super) fn each_read_key<'a>(write: &'a Write, visit: &mut dyn FnMut(&'a Bytes)) {
    let (watched, commands) = match (write, write.data::<ExecScripts>(), write.data::<WriteRun>()) {
        (Write::Exec { watched, commands }, ..)
        | (_, Some(ExecScripts { watched, commands }), _) => (&watched[..], commands),
        (.., Some(run)) => (&[][..], &run.commands.0),
        (Write::Data(command), ..) if command.is_blind() => return,
        _ => return write.each_key(visit),
    };
    watched.iter().for_each(|(key, _)| visit(key));
    for command in commands {
        match command {
            Parsed::Write(write) => each_read_key(write, visit),
            Parsed::Read(read) => read.each_key(visit),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::parse;

    #[test]
    fn only_blind_writes_need_no_keys() {
        let lines = [
            "SET a 1",
            "SETEX b 9 1",
            "MSET c 1 d 1",
            "SET e 1 NX",
            "SET f 1 KEEPTTL",
            "SET g 1 GET",
            "DEL h",
            "GET i",
            "MSETNX j 1",
        ];
        let command = |line: &'static str| {
            parse(&line.split(' ').map(Bytes::from).collect::<Vec<_>>(), 0).unwrap()
        };
        let write =
            Write::Exec { watched: vec![("w".into(), 0)], commands: lines.map(command).into() };
        let mut keys = Vec::new();
        each_read_key(&write, &mut |key| keys.extend_from_slice(key));
        assert_eq!(keys, b"wefghij");
    }
}
