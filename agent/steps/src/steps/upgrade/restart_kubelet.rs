//! Reloads systemd's units and restarts the kubelet.

use std::collections::BTreeMap;

use async_trait::async_trait;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_host::UnitState;
use liftlock_proto::version::KubernetesVersion;

use crate::components::kubelet;
use crate::disturbance::Disturbance;
use crate::progress::mark::Mark;

pub(crate) struct RestartKubelet {
    pub(crate) version: KubernetesVersion,
}

/// Returns the PID and start time of the kubelet's process. The step saves both in a [`Mark`]. If
/// the kubelet restarts later, for example in a reboot, the saved values no longer match and the
/// step runs again.
fn process(state: &UnitState) -> BTreeMap<String, String> {
    [
        ("main-pid".to_owned(), state.main_pid.to_string()),
        ("started-monotonic-us".to_owned(), state.started_monotonic_us.to_string()),
    ]
    .into()
}

#[async_trait]
impl StepRunner for RestartKubelet {
    /// The step is done if the running kubelet process was started after the new kubelet version
    /// was installed.
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let state = kubelet::state(cx).await?;
        let mark = Mark::read(cx).await?;
        let restarted = mark.is_some_and(|mark| mark.version == self.version && mark.seen == process(&state));
        Ok(if restarted && state.active == "active" { Observed::Done } else { Observed::Absent })
    }

    async fn run(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        let asked = cx.host.packages.binary_version("kubelet");
        let installed = cx.timed(TimeSpent::Child, asked).await?;
        if installed != self.version {
            return Err(StepFailure::Refused(format!(
                "the agent did not restart the kubelet on {0}, because version {installed} is installed \
                 instead of {1}. Hint: Run `liftlock retry {0}` to install {1} and restart the kubelet",
                cx.node, self.version
            )));
        }
        Disturbance::Kubelet.forward(cx, None, Box::pin(kubelet::restart(cx))).await?;
        let seen = process(&kubelet::state(cx).await?);
        Ok(Mark { version: self.version, seen }.write(cx).await?)
    }

    /// Only removes the step's [`Mark`], and does not restart the kubelet. The rollback of
    /// `install-kubelet` reinstalls the earlier kubelet and restarts it.
    async fn undo(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        Ok(Mark::remove(cx).await?)
    }

    /// The engine retries this step, because the step can fail if `systemctl` is killed.
    fn policy(&self) -> StepPolicy {
        StepPolicy { attempts: 3, ..StepPolicy::default() }
    }
}
