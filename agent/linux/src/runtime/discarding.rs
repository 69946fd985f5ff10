//! Throws away images whose unpacked layers a power cut may have damaged.
//!
//! containerd reuses each layer that it knows. It forgets one when no image and no lease refers to
//! it, and an interrupted pull leaves a lease that lasts for a day.

use std::ops::Range;

use jiff::Timestamp;
use liftlock_agent_host::{Clock as _, HostResult};
use liftlock_proto::argv::ctr_leases;
use liftlock_proto::cri::v1::{RemoveImageRequest, VersionResponse};

use super::{PULL, REQUEST, RealRuntime, spec};
use crate::system::RealClock;

pub(super) async fn discard(
    runtime: &RealRuntime,
    images: &[String],
    kept: &[String],
    since_ms: u64,
) -> HostResult<()> {
    for image in images {
        // The runtime would remove every tag of the image.
        let found = runtime.image_status(image, false).await?.image;
        if found.is_some_and(|found| found.repo_tags.iter().any(|tag| kept.contains(tag))) {
            continue;
        }
        let (what, request) =
            (format!("cannot remove the image {image}"), RemoveImageRequest { image: Some(spec(image)) });
        runtime.call::<_, ()>(&what, "ImageService/RemoveImage", PULL, request).await?;
    }
    let version: VersionResponse =
        runtime.call("cannot read the runtime's name", "RuntimeService/Version", REQUEST, ()).await?;
    if version.runtime_name != "containerd" {
        return Ok(());
    }
    let (socket, commands) = (runtime.socket().await?, &runtime.commands);
    let age = commands.unit_state("containerd.service").await?.age;
    let started = (RealClock.unix_ms() / 1000).saturating_sub(age.as_secs());
    let table = commands.read(&ctr_leases(socket.as_str(), &["list"]), REQUEST).await?;
    for lease in temporary_leases(&table, since_ms / 1000..started) {
        commands.read(&ctr_leases(socket.as_str(), &["delete", "--sync", lease]), PULL).await?;
    }
    Ok(())
}

/// The leases in ctr's table that expire, and were `created` in this range of Unix seconds.
fn temporary_leases(table: &str, created: Range<u64>) -> Vec<&str> {
    let rows = table.lines().filter(|row| row.contains("containerd.io/gc.expire="));
    rows.filter_map(|row| {
        let mut columns = row.split_whitespace();
        let (id, at) = (columns.next()?, columns.next()?.parse::<Timestamp>().ok()?);
        created.contains(&at.as_second().cast_unsigned()).then_some(id)
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_leases_of_interrupted_pulls_are_deleted() {
        let table = "ID      CREATED AT           LABELS\n\
                     earlier 1970-01-01T00:00:09Z containerd.io/gc.expire=1970-01-02T00:00:09Z\n\
                     torn    1970-01-01T01:00:10+01:00 containerd.io/gc.expire=1970-01-02T00:00:10Z\n\
                     sandbox 1970-01-01T00:00:11Z -\n\
                     running 1970-01-01T00:00:20Z containerd.io/gc.expire=1970-01-02T00:00:20Z\n";
        assert_eq!(temporary_leases(table, 10..20), ["torn"]);
    }
}
