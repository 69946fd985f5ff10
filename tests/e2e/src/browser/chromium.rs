//! A headless Chromium that emulates the screen of a phone. A test controls the browser by sending
//! key presses through chromedriver (<https://www.w3.org/TR/webdriver2/>).

use std::env;
use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use camino::{Utf8Path, Utf8PathBuf};
use http::Method;
use liftlock_fleet::binaries::Binaries;
use liftlock_fleet::free_port;
use liftlock_fleet::process::Process;
use liftlock_testing::scratch;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::requests::send;

/// The Tab key.
pub const TAB: char = '\u{e004}';

/// The Enter key.
pub const ENTER: char = '\u{e007}';

/// How long the browser may take to show something.
const LIMIT: Duration = Duration::from_mins(1);

/// How many times a test may press Tab to reach an element.
const TABS: usize = 100;

/// With these options, Chromium opens no window and contacts only the page's server.
const QUIET: [&str; 7] = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
];

/// A running browser. It ends when this value is dropped.
#[derive(Debug)]
pub struct Chromium {
    /// The URL of the `WebDriver` session.
    session: String,
    _driver: Process,
    /// Chromium's own folder, which no other browser uses.
    profile: TempDir,
}

impl Chromium {
    /// Starts the browser. `None` if `chromium` or `chromedriver` is not on the PATH.
    pub async fn start() -> Result<Option<Self>> {
        let (Some(chromium), Some(driver)) = (on_path("chromium"), on_path("chromedriver")) else {
            return Ok(None);
        };
        let profile = scratch::folder()?;
        let log = Utf8Path::from_path(profile.path()).context("the folder's name is not UTF-8")?.join("log");
        let port = free_port()?;
        let arguments = [format!("--port={port}")];
        let driver = Process::start(Binaries::find()?, &driver, &arguments, &[], &log)?;
        let server = format!("http://127.0.0.1:{port}");
        let end = tokio::time::Instant::now() + LIMIT;
        while call(Method::GET, &format!("{server}/status"), &Value::Null).await.is_err() {
            ensure!(
                tokio::time::Instant::now() < end,
                "chromedriver does not answer: {}",
                fs::read_to_string(&log)?
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let mut options: Vec<String> = QUIET.map(str::to_owned).into();
        options.push(format!("--user-data-dir={}", profile.path().join("profile").display()));
        if geteuid().is_root() {
            options.push("--no-sandbox".to_owned());
        }
        let wanted = json!({"capabilities": {"alwaysMatch": {"goog:chromeOptions": {
            "binary": chromium,
            "args": options,
            "mobileEmulation": {"deviceMetrics": {"width": 360, "height": 740, "pixelRatio": 2.0}},
        }}}});
        let made = call(Method::POST, &format!("{server}/session"), &wanted).await?;
        let id = made["sessionId"].as_str().context("chromedriver did not create a session")?;
        Ok(Some(Self { session: format!("{server}/session/{id}"), _driver: driver, profile }))
    }

    async fn post(&self, command: &str, body: &Value) -> Result<Value> {
        call(Method::POST, &format!("{}/{command}", self.session), body).await
    }

    /// Opens a page.
    pub async fn open(&self, url: &str) -> Result<()> {
        self.post("url", &json!({"url": url})).await.map(|_| ())
    }

    /// Presses a key.
    pub async fn press(&self, key: char) -> Result<()> {
        let actions = json!([{"type": "keyDown", "value": key}, {"type": "keyUp", "value": key}]);
        let keyboard = json!({"actions": [{"type": "key", "id": "keyboard", "actions": actions}]});
        self.post("actions", &keyboard).await.map(|_| ())
    }

    /// The value of a JavaScript expression in the page.
    pub async fn value(&self, expression: &str) -> Result<Value> {
        self.post("execute/sync", &json!({"script": format!("return {expression}"), "args": []})).await
    }

    /// Waits until a JavaScript expression in the page is true.
    pub async fn until(&self, expression: &str) -> Result<()> {
        let end = tokio::time::Instant::now() + LIMIT;
        loop {
            // Keep trying after an error. Errors are expected while the browser loads another page,
            // because the expression cannot be evaluated during that time.
            let value = self.value(expression).await;
            if matches!(value, Ok(Value::Bool(true))) {
                return Ok(());
            }
            if tokio::time::Instant::now() > end {
                let shown = self.value("document.body.innerText").await;
                bail!("{expression} is {value:?}; the page shows {shown:?}");
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Presses Tab until the element with this ID has the focus. Then presses Enter.
    pub async fn choose(&self, id: &str) -> Result<()> {
        self.until(&format!("document.getElementById({id:?}) !== null")).await?;
        for _ in 0..TABS {
            if self.value("document.activeElement?.id").await? == id {
                return self.press(ENTER).await;
            }
            self.press(TAB).await?;
        }
        bail!("the Tab key does not reach the element {id}")
    }
}

impl Drop for Chromium {
    /// Kills the processes of Chromium, because they keep running after chromedriver has ended.
    fn drop(&mut self) {
        let profile = self.profile.path().display().to_string();
        for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
            let pid = entry.file_name().to_str().and_then(|name| name.parse().ok());
            let command = fs::read(entry.path().join("cmdline")).unwrap_or_default();
            if let Some(pid) = pid
                && String::from_utf8_lossy(&command).contains(&profile)
            {
                _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
        }
    }
}

/// Calls chromedriver, and returns the value in its answer.
async fn call(method: Method, url: &str, body: &Value) -> Result<Value> {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let answer = send(method, url, &[("content-type", "application/json")], body).await?;
    ensure!(answer.status().is_success(), "chromedriver refuses {url}: {}", answer.body());
    let mut answer: Value = serde_json::from_str(answer.body())?;
    Ok(answer["value"].take())
}

/// The path of a program on the PATH.
fn on_path(name: &str) -> Option<Utf8PathBuf> {
    let path = env::var("PATH").ok()?;
    path.split(':').map(|folder| Utf8Path::new(folder).join(name)).find(|program| program.is_file())
}
