//! `systemctl`, `systemd-run` and `journalctl`.

use anyhow::Result;
use camino::Utf8Path;

use super::replace_system::end_agent;
use super::{Call, err, exit, out, sandbox};
use crate::node::write_whole;
use crate::runtime_package;
use crate::systemd::{Ask, Transient, UnitState, ask};

pub(super) fn systemctl(call: &Call) -> Result<()> {
    let unit = |name: &str| if name.contains('.') { name.to_owned() } else { format!("{name}.service") };
    match call.operands().as_slice() {
        ["daemon-reload"] => send(call, &Ask::Reload, 1),
        ["show"] => {
            out(format_args!("UnitPath={}", liftlock_model::rules::manifest::UNIT_PATH));
            Ok(())
        }
        ["show", name, ..] => {
            if let Some(state) = ask(&call.root, &Ask::Show(unit(name)))? {
                show(call, &unit(name), &state);
            }
            Ok(())
        }
        ["is-active", name] => {
            let state = ask(&call.root, &Ask::Show(unit(name)))?;
            let active = state.map_or_else(|| "inactive".to_owned(), |state| state.active);
            out(&active);
            if active == "active" { Ok(()) } else { Err(exit(3, "")) }
        }
        ["restart", runtime_package::NAME | "containerd.service"] => {
            runtime_package::restart(&call.node)?;
            // The stand-in kubelet reports its Node only after a start.
            send(call, &Ask::Restart(unit("kubelet")), 1)
        }
        ["reboot"] => {
            let boot = call.node.at("/proc/sys/kernel/random/boot_id");
            write_whole(&boot, &jiff::Timestamp::now().as_nanosecond().to_string())?;
            // Whoever has started the agent starts it again.
            end_agent(&call.node)?;
            send(call, &Ask::Restart(unit("kubelet")), 1)
        }
        ["stop", name] => send(call, &Ask::Stop(unit(name)), 5),
        ["reset-failed", name] => send(call, &Ask::ResetFailed(unit(name)), 1),
        ["restart" | "try-restart" | "start", name] => send(call, &Ask::Restart(unit(name)), 5),
        operands => Err(exit(1, format_args!("Unknown command verb {}.", operands.first().unwrap_or(&"")))),
    }
}

fn send(call: &Call, order: &Ask, failed: u8) -> Result<()> {
    ask(&call.root, order).map(drop).map_err(|error| exit(failed, error))
}

fn show(call: &Call, unit: &str, state: &UnitState) {
    let wanted: Vec<&str> =
        call.value(&["-p", "--property"]).map_or_default(|names| names.split(',').collect());
    let line = |name: &str, value: &dyn std::fmt::Display| {
        if wanted.is_empty() || wanted.contains(&name) {
            out(format_args!("{name}={value}"));
        }
    };
    // systemd prints the properties in its own order, not in the requested order.
    line("MainPID", &state.main_pid);
    line("Result", &state.result);
    line("ExecMainStartTimestampMonotonic", &state.started_us);
    line("ExecMainPID", &state.exec_main_pid);
    line("ExecMainCode", &state.code);
    line("ExecMainStatus", &state.status);
    line("Id", &unit);
    line("Description", &state.description);
    line("LoadState", &state.load);
    line("ActiveState", &state.active);
    line("SubState", &state.sub);
}

/// Prints the log of liftlock-agent. A stand-in node has no logs for other systemd units.
pub(super) fn journalctl(call: &Call) {
    if call.value(&["--unit"]) == Some("liftlock-agent.service") {
        out(std::fs::read_to_string(call.node.agent_log()).unwrap_or_default().trim_end());
    }
}

pub(super) fn systemd_run(call: &Call) -> Result<()> {
    if let [.., "sandbox", pipes] = call.arguments()[..] {
        return sandbox::serve(&call.node, Utf8Path::new(pipes));
    }
    let mut transient = Transient::default();
    let mut arguments = call.arguments.iter();
    while let Some(argument) = arguments.next() {
        let pair = |text: &str| {
            let (name, value) = text.split_once('=').unwrap_or((text, ""));
            (name.to_owned(), value.to_owned())
        };
        match argument.split_once('=').unwrap_or((argument, "")) {
            // As in a unit file, `$$` stands for a dollar sign.
            ("--", _) => transient.argv = arguments.by_ref().map(|arg| arg.replace("$$", "$")).collect(),
            ("--unit", name) => transient.unit = format!("{}.service", name.trim_end_matches(".service")),
            ("--description", text) => text.clone_into(&mut transient.description),
            ("--property", property) => transient.properties.push(pair(property)),
            ("--setenv", variable) => transient.environment.push(pair(variable)),
            ("--service-type", kind) => transient.properties.push(("Type".to_owned(), kind.to_owned())),
            ("--quiet" | "--no-ask-password" | "--collect", _) => {}
            _ => return Err(exit(1, format_args!("systemd-run: unrecognized option '{argument}'"))),
        }
    }
    let program = transient.argv.first_mut().ok_or_else(|| exit(1, "Command line to execute required."))?;
    if !program.contains('/') {
        *program = call.node.programs().join(&*program).into_string();
    }
    if !Utf8Path::new(program).exists() {
        return Err(exit(1, format_args!("Failed to find executable {program}: No such file or directory")));
    }
    let unit = transient.unit.clone();
    send(call, &Ask::Run(transient), 1)?;
    if !call.has(&["--quiet"]) {
        err(format_args!("Running as unit: {unit}"));
    }
    Ok(())
}
