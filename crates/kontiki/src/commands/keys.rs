//! `kontiki get`, `set`, `append` and `del`: a command-line front end for the native client.

use std::io::{Read, Write};

use anyhow::{Context, Result};
use kontiki_terminal::client_error;

use crate::cli::{KeyArgs, KeyValueArgs};
use crate::connect::connect;

pub(crate) fn get(args: &KeyArgs) -> Result<()> {
    let entry = connect(&args.address)?.get(&args.key).map_err(client_error)?;
    let entry = entry.with_context(|| format!("the key {:?} does not exist", args.key))?;
    let mut out = std::io::stdout().lock();
    out.write_all(&entry.value)?;
    out.write_all(b"\n")?;
    Ok(())
}

pub(crate) fn set(args: &KeyValueArgs) -> Result<()> {
    let value = read_value(&args.value)?;
    connect(&args.address)?.set(&args.key, value).map_err(client_error)?;
    println!("OK");
    Ok(())
}

pub(crate) fn append(args: &KeyValueArgs) -> Result<()> {
    let value = read_value(&args.value)?;
    let length = connect(&args.address)?.append(&args.key, value).map_err(client_error)?;
    println!("{length}");
    Ok(())
}

pub(crate) fn del(args: &KeyArgs) -> Result<()> {
    let existed = connect(&args.address)?.delete(&args.key).map_err(client_error)?;
    println!("{}", u8::from(existed));
    Ok(())
}

fn read_value(argument: &str) -> Result<Vec<u8>> {
    if argument != "-" {
        return Ok(argument.as_bytes().to_vec());
    }
    let mut bytes = Vec::new();
    std::io::stdin().read_to_end(&mut bytes).context("cannot read the value from stdin")?;
    Ok(bytes)
}
