//! The fake programs of a simulated node. They share one binary, and `argv[0]` decides which
//! program runs.

mod api;
mod apt;
mod apt_sources;
mod dnf;
mod dpkg;
mod etcdctl;
mod kubeadm;
mod kubeadm_run;
mod replace_system;
mod repositories;
mod rpm;
mod sandbox;
mod systemd;
mod zypper;

use std::fmt::{self, Display};
use std::fs;
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::process::ExitCode;

use anyhow::{Context as _, Error, Result, bail};
use camino::{Utf8Path, Utf8PathBuf};
use nix::sys::signal::{SigSet, Signal};

use crate::fault::{Point, point};
use crate::node::{NodeTree, ROOT_VARIABLE};
use crate::release::{Release, version_of_package};
use crate::systemd::UNIT_VARIABLE;

/// If the stand-in binary is called by this name, it acts as a launcher: it starts the program
/// given in its arguments. No program on a node has this name.
pub const LAUNCHER: &str = "standin";

/// A call of a program.
struct Call {
    /// The name or path by which the program was called.
    program: Utf8PathBuf,
    arguments: Vec<String>,
    node: NodeTree,
    root: Utf8PathBuf,
}

impl Call {
    fn arguments(&self) -> Vec<&str> {
        self.arguments.iter().map(String::as_str).collect()
    }

    /// The arguments that are not options.
    fn operands(&self) -> Vec<&str> {
        self.arguments().into_iter().filter(|argument| !argument.starts_with('-')).collect()
    }

    /// Whether one of these options is among the arguments.
    fn has(&self, options: &[&str]) -> bool {
        self.arguments.iter().any(|argument| options.contains(&argument.as_str()))
    }

    /// Returns the value of an option. Accepts both `--name=value` and `--name value`.
    fn value(&self, options: &[&str]) -> Option<&str> {
        let mut arguments = self.arguments.iter();
        while let Some(argument) = arguments.next() {
            for option in options {
                if argument == option {
                    return arguments.next().map(String::as_str);
                }
                if let Some(value) = argument.strip_prefix(option).and_then(|rest| rest.strip_prefix('=')) {
                    return Some(value);
                }
            }
        }
        None
    }

    /// Returns the installed Kubernetes release of `package`. The running program may instead come
    /// from a package that was only unpacked into a folder. In that case, returns the release of
    /// the unpacked package.
    fn release(&self, package: &str) -> Result<Release> {
        let beside =
            self.program.parent().and_then(Utf8Path::parent).map(|usr| usr.join("lib/standin").join(package));
        let file = beside
            .filter(|file| file.exists())
            .unwrap_or_else(|| self.node.at(&format!("/usr/lib/standin/{package}")));
        let text = fs::read_to_string(&file).with_context(|| format!("cannot read {file}"))?;
        let version = version_of_package(text.trim()).with_context(|| format!("{file} has no version"))?;
        Ok(Release(version))
    }

    /// Marks a point at which a test can inject a fault. If the fault makes the program fail, the
    /// program exits with `status`.
    fn point(&self, at: &Point, status: u8) -> Result<()> {
        point(&self.node, at).map_err(|message| exit(status, message))
    }
}

/// The error with which a fake program exits: its exit status and its message.
#[derive(Debug)]
struct Exit {
    status: u8,
    /// The program's last message on standard error. It may be empty.
    message: String,
}

impl Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Exit {}

/// Returns an error that makes the program print `message` and exit with `status`.
fn exit(status: u8, message: impl Display) -> Error {
    Exit { status, message: message.to_string() }.into()
}

/// Runs one stand-in program, such as kubeadm. The name by which this binary was called selects the
/// program.
pub fn main() -> ExitCode {
    if std::env::var_os(UNIT_VARIABLE).is_some() {
        _ = nix::sys::prctl::set_pdeathsig(Signal::SIGKILL);
    }
    let mut arguments = std::env::args();
    let program = Utf8PathBuf::from(arguments.next().unwrap_or_default());
    let arguments: Vec<String> = arguments.collect();
    let Err(error) = run(program, arguments) else { return ExitCode::SUCCESS };
    let (status, message) = match error.downcast_ref::<Exit>() {
        Some(Exit { status, message }) => (*status, message.clone()),
        None => (98, format!("stand-in: {error:#}")),
    };
    if !message.is_empty() {
        err(message);
    }
    ExitCode::from(status)
}

fn run(program: Utf8PathBuf, arguments: Vec<String>) -> Result<()> {
    let name = program.file_name().unwrap_or_default().to_owned();
    if name == LAUNCHER {
        return become_program(&arguments);
    }
    let root = std::env::var(ROOT_VARIABLE).with_context(|| {
        format!("{program} belongs to a simulated node of Liftlock, and runs only if {ROOT_VARIABLE} names the folder of this node")
    })?;
    let root = Utf8PathBuf::from(root);
    let call = Call { program, arguments, node: NodeTree::of_root(&root)?, root };
    match name.as_str() {
        "apt-get" => apt::get(&call),
        "apt-cache" => apt::cache(&call),
        "apt-mark" => apt::mark(&call),
        "etcdctl" => etcdctl::etcdctl(&call),
        "dpkg" => dpkg::dpkg(&call),
        "dpkg-query" => dpkg::query(&call),
        "dpkg-deb" => dpkg::deb(&call),
        "ctr" => ctr(&call),
        "dnf" => dnf::dnf(&call),
        "rpm" => rpm::rpm(&call),
        "zypper" => zypper::zypper(&call),
        "systemctl" => systemd::systemctl(&call),
        "systemd-run" => systemd::systemd_run(&call),
        "journalctl" => {
            systemd::journalctl(&call);
            Ok(())
        }
        "kubelet" => {
            out(format_args!("Kubernetes {}", call.release("kubelet")?.0));
            Ok(())
        }
        "kubeadm" => kubeadm::kubeadm(&call),
        "replace-system" => replace_system::replace_system(&call),
        _ => bail!("{name} is not a program of a stand-in node"),
    }
}

/// Replaces this process with another program (`exec`). The program is killed when its parent dies.
///
/// Some tests limit the file size to make a write fail. At that limit, `SIGXFSZ` would kill the
/// program, so this function blocks the signal.
fn become_program(argv: &[String]) -> Result<()> {
    _ = SigSet::from(Signal::SIGXFSZ).thread_block();
    _ = nix::sys::prctl::set_pdeathsig(Signal::SIGKILL);
    // Allow any process to trace this one. By default, the kernel's security module Yama allows
    // only the ancestors of a process to trace it.
    _ = rustix::process::set_ptracer(rustix::process::PTracer::Any);
    let (program, arguments) = argv.split_first().context("no program")?;
    let error = std::process::Command::new(program).args(arguments).exec();
    Err(error).with_context(|| format!("cannot become {program}"))
}

/// Imitates `ctr`, the client of containerd. Supports only the import of images, and a view of their
/// files. In these tests, an image archive is a file that lists the names of images.
fn ctr(call: &Call) -> Result<()> {
    if call.has(&["snapshots"]) {
        out(
            serde_json::json!([{"Type": "bind", "Source": call.node.at("/var/lib/containerd"), "Options": []}]),
        );
        return Ok(());
    }
    let ["--namespace", "k8s.io", "images", "import", archive] = call.arguments()[..] else {
        return Err(exit(1, "ctr: no help topic for this stand-in"));
    };
    let images = fs::read_to_string(archive)
        .map_err(|_| exit(1, format_args!("ctr: open {archive}: no such file or directory")))?;
    for image in images.lines() {
        call.node.add_image(image)?;
        out(format_args!("unpacking {image} (sha256:0)...done"));
    }
    Ok(())
}

/// Prints a line on standard output.
fn out(line: impl Display) {
    _ = writeln!(std::io::stdout().lock(), "{line}");
}

/// Prints a line on standard error.
fn err(line: impl Display) {
    _ = writeln!(std::io::stderr().lock(), "{line}");
}
