//! The command lines that start the sandbox of a rehearsal, and find the files of an image.

use std::time::Duration;

use super::{Argv, argv};

/// The sandbox's systemd unit. A node has one sandbox at a time.
pub const SANDBOX_UNIT: &str = "liftlock-rehearsal.service";

/// The only folder of the sandbox that can be written. It is in memory, and ends with the unit.
pub const SANDBOX_FOLDER: &str = "/tmp";

/// What seals the sandbox off. Without Unix sockets, no program reaches the container runtime,
/// systemd or a KMS plug-in. The capabilities are those that mounting an image needs, and the one
/// that the API server's file demands.
const SEAL: [&str; 10] = [
    "PrivateNetwork=yes",
    "RestrictAddressFamilies=AF_INET AF_INET6 AF_NETLINK",
    "ProtectSystem=strict",
    // `strict` leaves these two writable.
    "ReadOnlyPaths=/run /dev/shm",
    "ProtectHome=read-only",
    "ProtectKernelTunables=yes",
    "ProtectControlGroups=yes",
    "PrivateDevices=yes",
    "NoNewPrivileges=yes",
    "CapabilityBoundingSet=CAP_SYS_ADMIN CAP_SYS_CHROOT CAP_SETPCAP CAP_DAC_OVERRIDE CAP_CHOWN CAP_FOWNER \
     CAP_NET_BIND_SERVICE",
];

/// The sandbox yields to everything else on the node, and has nothing to save when it is stopped.
const YIELDING: [&str; 4] = ["Nice=10", "OOMScoreAdjust=1000", "MemorySwapMax=0", "KillSignal=SIGKILL"];

/// `systemd-run`: runs `AGENT sandbox PIPES`, and ends with it. `path` is its `PATH`.
///
/// The process opens its pipes by name. `--pipe` would send them through D-Bus, which an enforcing
/// security policy forbids, as on Fedora.
pub fn systemd_run_sandbox(agent: &str, pipes: &str, path: &str, memory_bytes: u64, time: Duration) -> Argv {
    let limits = [
        format!("MemoryMax={memory_bytes}"),
        format!("TemporaryFileSystem={SANDBOX_FOLDER}:size={memory_bytes},mode=0700"),
        format!("RuntimeMaxSec={}", time.as_secs()),
    ];
    let properties = SEAL.into_iter().chain(YIELDING).chain(limits.iter().map(String::as_str));
    let mut run = argv(&["systemd-run", "--wait", "--quiet", "--collect", "--no-ask-password"]);
    run.extend([format!("--unit={SANDBOX_UNIT}"), format!("--setenv=PATH={path}")]);
    run.extend(properties.map(|property| format!("--property={property}")));
    [run, argv(&["--", agent, "sandbox", pipes])].concat()
}

/// `systemctl stop`: ends the sandbox and everything in it. Fails if there is none.
pub fn systemctl_stop_sandbox() -> Argv {
    argv(&["systemctl", "stop", SANDBOX_UNIT])
}

/// Runs a program of the sandbox without the right to change mounts, and below `root` if given.
pub fn confined(root: Option<&str>, program: &[String]) -> Argv {
    let chroot = root.map_or_default(|root| argv(&["chroot", root]));
    [argv(&["setpriv", "--bounding-set=-sys_admin,-setpcap", "--"]), chroot, program.to_vec()].concat()
}

/// The name of the view that the next two commands create and remove.
const VIEW: &str = "liftlock-rehearsal";

fn ctr_snapshots(socket: &str, arguments: &[&str]) -> Argv {
    [argv(&["ctr", "--address", socket, "--namespace", "k8s.io", "snapshots"]), argv(arguments)].concat()
}

/// `ctr snapshots view`: prints the mounts that show an image's files, as JSON. Mounts nothing.
pub fn ctr_view(socket: &str, chain_id: &str) -> Argv {
    ctr_snapshots(socket, &["view", "--mounts", VIEW, chain_id])
}

/// `ctr snapshots remove`: removes what [`ctr_view`] has created. The image's files stay.
pub fn ctr_remove_view(socket: &str) -> Argv {
    ctr_snapshots(socket, &["remove", VIEW])
}

/// `install`: copies a program that came without a package to where a package would have it.
pub fn install_below(file: &str, name: &str, folder: &str) -> Argv {
    argv(&["install", "-D", "--mode=0700", "--", file, &format!("{folder}/usr/bin/{name}")])
}
