//! Collects facts about the machine that matter to the kubelet, such as its memory and swap.

use liftlock_agent_host::{Host, HostError, HostResult};
use liftlock_proto::v1::{CgroupFacts, RoomFacts, SwapFacts};

use super::or_unread;

/// A file that exists only if the machine uses cgroup v2 without v1. If both versions are mounted,
/// /sys/fs/cgroup is the v1 mount and does not contain this file.
const CGROUP_V2: &str = "/sys/fs/cgroup/cgroup.controllers";

/// The kernel's list of swap areas: a heading, and one line for each area.
const SWAPS: &str = "/proc/swaps";

/// The kernel's memory statistics. The line `MemTotal:        16384256 kB` is the memory capacity.
/// The kubelet reads the same line, through cAdvisor.
const MEMORY: &str = "/proc/meminfo";

/// The CPUs that the kernel's scheduler may use: `0-3,6`.
const CPUS: &str = "/sys/devices/system/cpu/online";

/// Whether the machine uses cgroup v2.
pub(crate) async fn cgroup(host: &Host) -> CgroupFacts {
    let v2 = host.files.exists(&host.layout.at(CGROUP_V2)).await;
    or_unread(v2.map(|v2| CgroupFacts { v2, ..CgroupFacts::default() }), |facts| &mut facts.unread)
}

/// The swap areas of the machine.
pub(crate) async fn swap(host: &Host) -> SwapFacts {
    let areas = swap_areas(host).await;
    or_unread(areas.map(|areas| SwapFacts { areas, ..SwapFacts::default() }), |facts| &mut facts.unread)
}

async fn swap_areas(host: &Host) -> HostResult<Vec<String>> {
    let path = host.layout.at(SWAPS);
    let Some(list) = host.files.read(&path).await? else {
        return Err(HostError::Malformed {
            what: "cannot read the kernel's list of swap areas".to_owned(),
            why: format!("the file {path} is missing"),
        });
    };
    let list = String::from_utf8_lossy(&list);
    let areas = list.lines().skip(1).filter_map(|line| line.split_whitespace().next());
    Ok(areas.map(str::to_owned).collect())
}

/// The machine's CPUs, memory and architecture.
pub(crate) async fn capacity(host: &Host) -> RoomFacts {
    let found = async {
        Ok(RoomFacts {
            unread: String::new(),
            cpus: read_kernel_number(host, CPUS, count_cpus).await?,
            memory_bytes: read_kernel_number(host, MEMORY, total_bytes).await?,
            architecture: architecture(std::env::consts::ARCH).to_owned(),
        })
    };
    or_unread(found.await, |facts| &mut facts.unread)
}

/// Reads a number from a file that the kernel provides. `read` parses the file's content.
async fn read_kernel_number(host: &Host, path: &str, read: fn(&str) -> Option<u64>) -> HostResult<u64> {
    let path = host.layout.at(path);
    let text = host.files.read(&path).await?;
    let text = text.as_deref().map(String::from_utf8_lossy);
    text.as_deref().and_then(read).ok_or_else(|| HostError::Malformed {
        what: format!("cannot use the kernel's file {path}"),
        why: if text.is_some() { "it contains no valid number" } else { "it is missing" }.to_owned(),
    })
}

/// The number of CPUs in a list such as `0-3,6`.
fn count_cpus(ranges: &str) -> Option<u64> {
    let mut count = 0_u64;
    for range in ranges.trim().split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last): (u64, u64) = (first.parse().ok()?, last.parse().ok()?);
        count = count.checked_add(last.checked_sub(first)?.checked_add(1)?)?;
    }
    Some(count)
}

fn total_bytes(meminfo: &str) -> Option<u64> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// Converts Rust's name of an architecture to Go's, which Kubernetes uses.
fn architecture(of_rust: &str) -> &str {
    match of_rust {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        "powerpc64" => "ppc64le",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpus_and_total_memory_are_parsed() {
        let counted = ["0\n", "0-3\n", "0-1,4,6-7\n", "", "3-1", "0-x"].map(count_cpus);
        assert_eq!(counted, [Some(1), Some(4), Some(5), None, None, None]);
        let meminfo = "MemTotal:       24684084 kB\nMemFree:         1 kB\n";
        assert_eq!(total_bytes(meminfo), Some(24_684_084 * 1024));
        assert_eq!(total_bytes("MemFree: 1 kB\n"), None);
    }
}
