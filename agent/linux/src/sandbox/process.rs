//! `liftlock-agent sandbox`: carries out the agent's requests within the sandbox.

#![expect(clippy::disallowed_methods, reason = "nothing in the sandbox outlasts it or reaches the node")]

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, LineWriter, Read, Seek, SeekFrom, Write};
use std::os::unix::net::UnixDatagram;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;

use anyhow::{Context as _, Result, bail, ensure};
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::sandbox::{Exit, Process, Program};
use liftlock_proto::argv::{self, SANDBOX_FOLDER};
use rustix::fs::{Mode, OFlags, StatVfsMountFlags, fcntl_setfl, statvfs};
use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};

use super::{ANSWERS, REQUESTS, Request, container};
use crate::kube::Probe;
use crate::system::programs::PATH;

/// How many bytes of the start and of the end of a program's output the agent gets.
const OUTPUT_BYTES: u64 = 32 << 10;

/// Answers the requests in the folder `pipes` until the agent closes them. Refuses all of them unless it
/// is sealed off.
pub fn run(pipes: &Utf8Path) -> Result<()> {
    let (input, mut output) = open(&pipes.join(REQUESTS), OFlags::RDONLY)
        .and_then(|input| Ok((input, open(&pipes.join(ANSWERS), OFlags::WRONLY)?)))
        .context("only the agent can start this process")?;
    if let Err(error) = check_seal().context("the sandbox is not sealed off") {
        writeln!(output, "{}", json!(Err::<(), _>(format!("{error:#}"))))?;
        return Err(error);
    }
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let (requests, inbox) = mpsc::channel();
    // A request to a server can hang. This thread must still notice at once that the agent has ended.
    thread::spawn(move || {
        Inside { runtime, children: Vec::new(), probes: BTreeMap::new() }.serve(&inbox, output)
    });
    let mut input = BufReader::new(input);
    loop {
        let (mut line, mut bytes) = (String::new(), Vec::new());
        if input.read_line(&mut line)? == 0 {
            return Ok(());
        }
        let request = serde_json::from_str(&line)?;
        if let Request::Append { length, .. } = request {
            input.by_ref().take(length).read_to_end(&mut bytes)?;
        }
        requests.send((request, bytes)).ok().context("the agent takes no more answers")?;
    }
}

/// Opens one end of a named pipe. Does not wait for the other end, because the agent may be gone.
fn open(pipe: &Utf8Path, end: OFlags) -> io::Result<File> {
    let pipe = rustix::fs::open(pipe.as_str(), end | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?;
    fcntl_setfl(&pipe, OFlags::empty())?;
    Ok(pipe.into())
}

/// systemd starts a unit also if the kernel lacks what one of its restrictions needs.
fn check_seal() -> Result<()> {
    ensure!(UnixDatagram::unbound().is_err(), "Unix sockets can be opened");
    // A namespace has a route only if it has a way out.
    let routes = fs::read_to_string("/proc/self/net/route")?;
    let routes_v6 = fs::read_to_string("/proc/self/net/ipv6_route").unwrap_or_default();
    let is_alone = routes.lines().count() <= 1 && routes_v6.lines().all(|route| route.ends_with(" lo"));
    ensure!(is_alone, "the node's network can be reached");
    for folder in ["/", "/etc", "/var/lib", "/run"] {
        ensure!(statvfs(folder)?.f_flag.contains(StatVfsMountFlags::RDONLY), "{folder} can be written");
    }
    ensure!(fs::read_dir(SANDBOX_FOLDER)?.next().is_none(), "{SANDBOX_FOLDER} is the node's own");
    Ok(())
}

struct Inside {
    runtime: Runtime,
    children: Vec<Child>,
    /// The client of each server.
    probes: BTreeMap<String, Probe>,
}

impl Inside {
    /// Each request comes with the bytes that have followed it.
    fn serve(mut self, inbox: &Receiver<(Request, Vec<u8>)>, output: File) -> io::Result<()> {
        let mut output = LineWriter::new(output);
        for (request, bytes) in inbox {
            let answer = self.answer(request, &bytes);
            writeln!(output, "{}", json!(answer.map_err(|error| format!("{error:#}"))))?;
        }
        Ok(())
    }

    fn answer(&mut self, request: Request, bytes: &[u8]) -> Result<Value> {
        Ok(match request {
            Request::Ping => Value::Null,
            Request::Append { path, .. } => {
                json!(append(&path, bytes).with_context(|| format!("cannot write {path}"))?)
            }
            Request::Find { folder, name } => json!(find(&folder, &name)?),
            Request::Remove { path } => json!(fs::remove_file(path)?),
            Request::Start { program, layers } => json!(self.start(&program, &layers)?),
            Request::Exit(process) => json!(self.exit(process)?),
            Request::Kill(process) => {
                self.child(process)?.kill()?;
                json!(self.child(process)?.wait().map(drop)?)
            }
            Request::Get { kubeconfig, server, path, only_metadata } => {
                let probe = self.probes.entry(server).or_insert_with_key(|at| Probe::new(kubeconfig, at));
                json!(self.runtime.block_on(probe.get(&path, only_metadata)))
            }
            Request::TryCreate { kubeconfig, server, path, object } => {
                let probe = self.probes.entry(server).or_insert_with_key(|at| Probe::new(kubeconfig, at));
                json!(self.runtime.block_on(probe.try_create(&path, &object)))
            }
        })
    }

    fn start(&mut self, program: &Program, layers: &[Utf8PathBuf]) -> Result<Process> {
        let process = Process(self.children.len());
        let folder = folder_of(process);
        fs::create_dir_all(&folder)?;
        let root = program.image.as_ref().map(|_| container::build(&folder, layers, &program.mounts));
        let root = root.transpose()?;
        let argv = argv::confined(root.as_deref().map(Utf8Path::as_str), &program.argv);
        let Some((name, arguments)) = argv.split_first() else { bail!("the command is empty") };
        let mut command = Command::new(name);
        if root.is_some() {
            command.env("PATH", PATH.join(":"));
        }
        command.args(arguments).envs(program.environment.clone()).current_dir(&folder).stdin(Stdio::null());
        command.stdout(File::create(folder.join("stdout"))?).stderr(File::create(folder.join("stderr"))?);
        self.children
            .push(command.spawn().with_context(|| format!("cannot start {name} of the package util-linux"))?);
        Ok(process)
    }

    fn child(&mut self, Process(number): Process) -> Result<&mut Child> {
        self.children.get_mut(number).context("there is no such process")
    }

    fn exit(&mut self, process: Process) -> Result<Option<Exit>> {
        let Some(status) = self.child(process)?.try_wait()? else { return Ok(None) };
        let printed = |name| start_and_end(&folder_of(process).join(name));
        Ok(Some(Exit { code: status.code(), stdout: printed("stdout")?, stderr: printed("stderr")? }))
    }
}

fn folder_of(Process(number): Process) -> Utf8PathBuf {
    format!("{SANDBOX_FOLDER}/process-{number}").into()
}

fn append(path: &Utf8Path, bytes: &[u8]) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    File::options().append(true).create(true).open(path)?.write_all(bytes)
}

fn find(folder: &Utf8Path, name: &str) -> io::Result<Option<String>> {
    for entry in folder.read_dir_utf8()? {
        let entry = entry?;
        if entry.file_name() == name {
            return fs::read_to_string(entry.path()).map(Some);
        }
        if entry.file_type()?.is_dir()
            && let Some(found) = find(entry.path(), name)?
        {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// Some programs print their complaint first and then their usage, and others complain last.
fn start_and_end(path: &Utf8Path) -> io::Result<String> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    let end = file.metadata()?.len().saturating_sub(OUTPUT_BYTES);
    Read::by_ref(&mut file).take(OUTPUT_BYTES).read_to_end(&mut bytes)?;
    if end > OUTPUT_BYTES {
        bytes.push(b'\n');
        file.seek(SeekFrom::Start(end))?;
    }
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::NodeFolder;

    fn pipe(folder: &NodeFolder, name: &str) -> Utf8PathBuf {
        let path = folder.layout.root.join(name);
        nix::unistd::mkfifo(path.as_str(), nix::sys::stat::Mode::S_IRWXU).unwrap();
        path
    }

    #[test]
    fn process_does_not_wait_for_an_agent_that_has_ended() {
        let folder = NodeFolder::new();
        pipe(&folder, REQUESTS);
        pipe(&folder, ANSWERS);
        assert_eq!(
            run(&folder.layout.root).unwrap_err().to_string(),
            "only the agent can start this process"
        );
    }

    // Invariant: REHEARSE-1
    #[test]
    fn process_outside_a_sealed_unit_is_refused() {
        let folder = NodeFolder::new();
        let [_requests, answers] =
            [REQUESTS, ANSWERS].map(|name| open(&pipe(&folder, name), OFlags::RDWR).unwrap());
        run(&folder.layout.root).unwrap_err();
        let answer = BufReader::new(answers).lines().next().unwrap().unwrap();
        assert_eq!(answer, r#"{"Err":"the sandbox is not sealed off: Unix sockets can be opened"}"#);
    }

    #[test]
    fn long_output_keeps_its_first_and_last_line() {
        let folder = NodeFolder::new();
        for (lines, is_whole) in [(1, true), (9000, true), (90_000, false)] {
            let output = format!("first\n{}last\n", "usage\n".repeat(lines));
            let kept = start_and_end(&folder.put("stderr", &output, 0o600)).unwrap();
            assert!(kept.starts_with("first\n") && kept.ends_with("\nlast\n") && kept.len() < 70_000);
            assert_eq!(kept == output, is_whole);
        }
    }
}
