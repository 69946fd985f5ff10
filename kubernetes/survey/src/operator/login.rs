//! Gets an operator's credentials once. The crate `kube` would run a login program three times, and
//! send a token's file with its last newline. The commands end before such credentials expire.

#![expect(clippy::disallowed_methods, reason = "the kubeconfig names this file and this program")]

use std::fs;
use std::io::{IsTerminal as _, stdin};
use std::process::{Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kube::client::AuthError;
use kube::config::{AuthInfo, ExecConfig, ExecInteractiveMode};
use serde::Deserialize;
use serde_json::json;

#[derive(Deserialize)]
struct ExecCredential {
    status: Credentials,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Credentials {
    token: Option<String>,
    client_certificate_data: Option<String>,
    client_key_data: Option<String>,
}

/// Replaces the user's token file or login program with the credentials that it gives.
pub(super) fn log_in(user: &mut AuthInfo) -> Result<(), AuthError> {
    let (file, program) = (user.token_file.take(), user.exec.take());
    if user.token.is_some() {
        return Ok(());
    }
    if let Some(file) = file {
        let token =
            fs::read_to_string(&file).map_err(|error| AuthError::ReadTokenFile(error, file.into()))?;
        user.token = Some(token.trim().into());
    } else if let Some(program) = program {
        let Credentials { token, client_certificate_data, client_key_data } = run(&program)?;
        user.token = token.map(Into::into);
        if let Some((certificate, key)) = client_certificate_data.zip(client_key_data) {
            user.client_certificate_data = Some(STANDARD.encode(certificate));
            user.client_key_data = Some(STANDARD.encode(key).into());
        }
    }
    Ok(())
}

fn run(program: &ExecConfig) -> Result<Credentials, AuthError> {
    let may_ask = program.interactive_mode != Some(ExecInteractiveMode::Never);
    let interactive = may_ask && stdin().is_terminal();
    let spec = json!({"interactive": interactive, "cluster": program.cluster});
    let request = json!({"apiVersion": program.api_version, "kind": "ExecCredential", "spec": spec});
    let variables = program.env.iter().flatten().filter_map(|one| one.get("name").zip(one.get("value")));
    let inherited_if = |wanted| if wanted { Stdio::inherit() } else { Stdio::null() };
    let out = Command::new(program.command.as_ref().ok_or(AuthError::MissingCommand)?)
        .args(program.args.iter().flatten())
        .envs(variables)
        .env("KUBERNETES_EXEC_INFO", request.to_string())
        .stdin(inherited_if(interactive))
        .stderr(inherited_if(may_ask))
        .output()
        .map_err(AuthError::AuthExecStart)?;
    if !out.status.success() {
        return Err(AuthError::AuthExecRun { cmd: String::new(), out: Box::new(out) });
    }
    let answer = serde_saphyr::from_slice::<ExecCredential>(&out.stdout);
    Ok(answer.map_err(|_| AuthError::ExecPluginFailed)?.status)
}
