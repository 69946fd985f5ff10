//! `etcdctl`, with only two commands: `version`, and `snapshot restore` into a new folder.

use std::fs;
use std::os::unix::fs::DirBuilderExt as _;

use anyhow::{Error, Result};
use camino::Utf8Path;
use sha2::{Digest as _, Sha256};

use super::{Call, exit, out};
use crate::fault::Point;

pub(super) fn etcdctl(call: &Call) -> Result<()> {
    match call.arguments().as_slice() {
        ["version"] => {
            // Before Kubernetes 1.22, the stand-in reports the version of Debian's package
            // etcd-client. From 1.22 on, it reports the version of the cluster's etcd.
            let release = call.release("kubeadm")?;
            let version = if release.0.minor < 22 { "3.4.23" } else { release.etcd() };
            out(format_args!("etcdctl version: {version}"));
            let api: Vec<&str> = version.split('.').take(2).collect();
            out(format_args!("API version: {}", api.join(".")));
            Ok(())
        }
        ["snapshot", "restore", snapshot, ..] => restore(call, snapshot),
        unknown => Err(failed(&format!("unknown command \"{}\" for \"etcdctl\"", unknown.join(" ")))),
    }
}

fn restore(call: &Call, snapshot: &str) -> Result<()> {
    let data_dir = Utf8Path::new(call.value(&["--data-dir"]).unwrap_or("default.etcd"));
    if data_dir.exists() {
        return Err(failed(&format!("data-dir \"{data_dir}\" exists")));
    }
    let missing = |_| failed(&format!("open {snapshot}: no such file or directory"));
    let bytes = fs::read(snapshot).map_err(missing)?;
    let member = data_dir.join("member");
    let mut folders = fs::DirBuilder::new();
    folders.recursive(true).mode(0o700);
    folders.create(member.join("snap"))?;
    call.point(&Point::EtcdctlRestoring, 1)?;
    let (database, expected) = bytes
        .split_last_chunk::<32>()
        .ok_or_else(|| failed("snapshot missing hash but --skip-hash-check=false"))?;
    fs::write(member.join("snap/db"), database)?;
    let found = Sha256::digest(database);
    if found.as_slice() != expected {
        // Format the bytes as Go does, for example `[203 189 18]`.
        let list = |bytes: &[u8]| format!("{bytes:?}").replace(',', "");
        return Err(failed(&format!("expected sha256 {}, got {}", list(expected), list(&found))));
    }
    Ok(folders.create(member.join("wal"))?)
}

fn failed(why: &str) -> Error {
    exit(1, format_args!("Error: {why}"))
}
