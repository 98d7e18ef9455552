//! Drives headless Chromium through its debugging protocol over a pipe: reads pages, sends clicks and keys,
//! collects errors, and takes screenshots.
//!
//! Waits poll the page instead of sleeping for a fixed time. A full browser driver would add downloads,
//! sockets and a runtime, none of which are needed here.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{TEST_TIMEOUT, optional_program};

/// How long the browser may take to respond to a command.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the browser may take to exit before it is killed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// A colour scheme and screen width.
#[derive(Clone, Copy, Debug)]
pub(super) struct Viewport {
    pub(super) name: &'static str,
    scheme: &'static str,
    width: u32,
}

/// The viewports in which every page must be readable.
pub(super) const VIEWPORTS: [Viewport; 3] = [
    Viewport { name: "light", scheme: "light", width: 1000 },
    Viewport { name: "dark", scheme: "dark", width: 1000 },
    Viewport { name: "phone", scheme: "light", width: 390 },
];

/// A browser with one page.
pub(super) struct Browser {
    child: Child,
    stdin: ChildStdin,
    responses: Receiver<Value>,
    events: VecDeque<Value>,
    last_id: u64,
    session: Option<String>,
    _profile: TempDir,
}

impl Browser {
    /// Starts the Chromium in `STATOR_CHROMIUM` or on the `PATH`. Returns `None` if there is none.
    pub(super) fn start() -> Option<Self> {
        let configured = std::env::var_os("STATOR_CHROMIUM").map(PathBuf::from);
        let names = ["chromium", "chromium-browser", "google-chrome"];
        configured.or_else(|| optional_program(&names)).map(|program| Self::spawn(&program))
    }

    fn spawn(program: &Path) -> Self {
        let profile = tempfile::tempdir().expect("a temporary directory");
        let mut command = Command::new("sh");
        // The protocol uses file descriptors 3 and 4. A shell can set these up without `unsafe` code.
        command
            .args(["-c", "exec \"$0\" \"$@\" 3<&0 4>&1 </dev/null >/dev/null 2>&1"])
            .arg(program);
        command.args(["--headless=new", "--remote-debugging-pipe", "--disable-gpu"]);
        command.args(["--disable-dev-shm-usage", "--no-first-run", "--hide-scrollbars"]);
        // Otherwise Chromium contacts its vendor's servers at every start.
        command.args(["--disable-background-networking", "--disable-component-update"]);
        command.args(["--disable-sync", "--disable-quic"]);
        // As root, Chromium refuses to start with its sandbox.
        if rustix::process::geteuid().is_root() {
            command.arg("--no-sandbox");
        }
        command.arg(format!("--user-data-dir={}", profile.path().display()));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().expect("there is a shell");
        let stdin = child.stdin.take().expect("stdin is piped");
        let mut pipe = BufReader::new(child.stdout.take().expect("stdout is piped"));
        let (sender, responses) = channel();
        std::thread::spawn(move || {
            let mut message = Vec::new();
            while pipe.read_until(0, &mut message).is_ok_and(|len| len > 0) {
                message.pop();
                let value = serde_json::from_slice(&message).expect("the browser speaks JSON");
                if sender.send(value).is_err() {
                    return;
                }
                message.clear();
            }
        });
        let (events, session) = (VecDeque::new(), None);
        let mut browser =
            Self { child, stdin, responses, events, last_id: 0, session, _profile: profile };
        let page = browser.call("Target.createTarget", json!({ "url": "about:blank" }));
        let attach = json!({ "targetId": page["targetId"], "flatten": true });
        let attached = browser.call("Target.attachToTarget", attach);
        browser.session = attached["sessionId"].as_str().map(str::to_owned);
        for domain in ["Page", "Runtime", "Log", "Network"] {
            browser.call(&format!("{domain}.enable"), json!({}));
        }
        browser
    }

    /// Sends a command that must succeed.
    fn call(&mut self, method: &str, parameters: Value) -> Value {
        self.try_call(method, parameters).unwrap_or_else(|error| panic!("{method}: {error}"))
    }

    /// Sends a command and waits for its result, queueing any events that arrive meanwhile.
    fn try_call(&mut self, method: &str, parameters: Value) -> Result<Value, Value> {
        self.last_id += 1;
        let mut message = json!({ "id": self.last_id, "method": method, "params": parameters });
        if let Some(session) = &self.session {
            message["sessionId"] = json!(session);
        }
        let mut bytes = message.to_string().into_bytes();
        bytes.push(0);
        self.stdin.write_all(&bytes).expect("the browser runs");
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let response = match self.responses.recv_timeout(remaining) {
                Ok(response) => response,
                Err(RecvTimeoutError::Timeout) => {
                    panic!("{method}: not within {RESPONSE_TIMEOUT:?}")
                }
                Err(RecvTimeoutError::Disconnected) => panic!("{method}: the browser has ended"),
            };
            if response["id"].as_u64() != Some(self.last_id) {
                self.events.push_back(response);
                continue;
            }
            return match &response["error"] {
                Value::Null => Ok(response["result"].clone()),
                error => Err(error.clone()),
            };
        }
    }

    /// Navigates to `url` and waits until the page has fully loaded.
    pub(super) fn open(&mut self, url: &str) {
        // Mark the old page, so that it isn't mistaken for the new one.
        self.eval("window.leaving = true");
        let result = self.call("Page.navigate", json!({ "url": url }));
        assert!(result["errorText"].is_null(), "{url}: {}", result["errorText"]);
        self.wait_for_load();
    }

    /// Runs a script that triggers navigation, and waits for the new page.
    pub(super) fn follow(&mut self, script: &str) {
        self.eval(&format!("window.leaving = true; {script}"));
        self.wait_for_load();
    }

    /// Sets the value of a field, as if it was typed or chosen.
    pub(super) fn fill(&mut self, selector: &str, value: &str) {
        self.eval(&format!(
            "{{ const field = document.querySelector({});
                field.value = {};
                field.dispatchEvent(new Event('input', {{ bubbles: true }})); }}",
            json!(selector),
            json!(value)
        ));
    }

    /// The value of a field.
    pub(super) fn value(&mut self, selector: &str) -> String {
        self.eval_string(&format!("document.querySelector({}).value", json!(selector)))
    }

    /// The visible text of an element.
    pub(super) fn text(&mut self, selector: &str) -> String {
        self.eval_string(&format!("document.querySelector({}).innerText", json!(selector)))
    }

    /// Clicks a link or button, and waits for the new page.
    pub(super) fn click(&mut self, selector: &str) {
        self.follow(&format!("document.querySelector({}).click()", json!(selector)));
    }

    /// Presses a key that triggers navigation, and waits for the new page.
    pub(super) fn press_and_follow(&mut self, key: &str) {
        self.eval("window.leaving = true");
        self.press(key);
        self.wait_for_load();
    }

    fn wait_for_load(&mut self) {
        self.wait_until(
            "the page is loaded",
            "!window.leaving && document.readyState === 'complete'",
        );
    }

    /// Evaluates a script and returns its value.
    pub(super) fn eval(&mut self, script: &str) -> Value {
        self.try_eval(script).unwrap_or_else(|error| panic!("{script}: {error}"))
    }

    /// Like [`Self::eval`], but returns errors, which are expected during navigation.
    fn try_eval(&mut self, script: &str) -> Result<Value, Value> {
        let evaluate = json!({ "expression": script, "returnByValue": true });
        let result = self.try_call("Runtime.evaluate", evaluate)?;
        match &result["exceptionDetails"] {
            Value::Null => Ok(result["result"]["value"].clone()),
            exception => Err(exception.clone()),
        }
    }

    /// Waits until a script returns true.
    pub(super) fn wait_until(&mut self, description: &str, script: &str) {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            let result = self.try_eval(script);
            if result == Ok(json!(true)) {
                return;
            }
            let text = self.try_eval("document.body.innerText");
            assert!(
                Instant::now() < deadline,
                "{description}: timed out with {result:?}, in {text:?}"
            );
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Waits until the page contains `text`.
    pub(super) fn wait_for_text(&mut self, text: &str) {
        self.wait_until(text, &format!("document.body.innerText.includes({})", json!(text)));
    }

    /// Evaluates a script that returns an integer.
    pub(super) fn eval_int(&mut self, script: &str) -> i64 {
        let value = self.eval(script);
        value.as_i64().unwrap_or_else(|| panic!("{script} is {value}"))
    }

    /// Counts the elements that match a CSS selector.
    pub(super) fn count(&mut self, selector: &str) -> usize {
        let count =
            self.eval_int(&format!("document.querySelectorAll({}).length", json!(selector)));
        usize::try_from(count).expect("a length is not negative")
    }

    /// Evaluates a script that returns a string.
    pub(super) fn eval_string(&mut self, script: &str) -> String {
        self.eval(script).as_str().unwrap_or_default().to_owned()
    }

    /// Presses and releases a key.
    pub(super) fn press(&mut self, key: &str) {
        let text = match key {
            "Enter" => "\r",
            key if key.chars().count() == 1 => key,
            _ => "",
        };
        let code = match key {
            "Enter" => 13,
            "Tab" => 9,
            _ => 0,
        };
        for kind in ["keyDown", "keyUp"] {
            let text = if kind == "keyDown" { text } else { "" };
            let event = json!({
                "type": kind, "key": key, "text": text, "windowsVirtualKeyCode": code,
            });
            self.call("Input.dispatchKeyEvent", event);
        }
    }

    /// Emulates a viewport's colour scheme and width.
    pub(super) fn viewport(&mut self, viewport: Viewport) {
        let scheme = json!({ "name": "prefers-color-scheme", "value": viewport.scheme });
        self.call("Emulation.setEmulatedMedia", json!({ "features": [scheme] }));
        self.resize(viewport.width, 800);
    }

    fn resize(&mut self, width: u32, height: u32) {
        let size = json!({
            "width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600,
        });
        self.call("Emulation.setDeviceMetricsOverride", size);
    }

    /// Disables or enables JavaScript, starting with the next page.
    pub(super) fn set_scripts_disabled(&mut self, disabled: bool) {
        self.call("Emulation.setScriptExecutionDisabled", json!({ "value": disabled }));
    }

    /// Writes the whole page as a PNG.
    pub(super) fn screenshot(&mut self, viewport: Viewport, path: &Path) {
        let height = self.eval_int("document.documentElement.scrollHeight");
        self.resize(viewport.width, u32::try_from(height).unwrap_or(0).clamp(300, 4000));
        let shot = self.call("Page.captureScreenshot", json!({ "format": "png" }));
        let encoded = shot["data"].as_str().expect("a picture");
        let bytes = STANDARD.decode(encoded).expect("base64");
        std::fs::write(path, bytes).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }

    /// Returns the errors since the last call: script exceptions, policy violations and failed loads.
    pub(super) fn take_errors(&mut self) -> Vec<String> {
        // A round trip ensures that all earlier events have been received.
        self.eval("0");
        let to_error = |event: Value| match event["method"].as_str()? {
            "Runtime.exceptionThrown" => Some(event["params"]["exceptionDetails"].to_string()),
            "Runtime.consoleAPICalled" if event["params"]["type"] == "error" => {
                Some(event["params"]["args"].to_string())
            }
            "Log.entryAdded" if event["params"]["entry"]["level"] == "error" => {
                Some(event["params"]["entry"].to_string())
            }
            "Network.responseReceived"
                if event["params"]["response"]["status"].as_u64()? >= 400 =>
            {
                Some(event["params"]["response"]["url"].to_string())
            }
            _ => None,
        };
        std::mem::take(&mut self.events).into_iter().filter_map(to_error).collect()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        self.session = None;
        let _ = self.stdin.write_all(b"{\"id\":0,\"method\":\"Browser.close\"}\0");
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while Instant::now() < deadline {
            if self.child.try_wait().is_ok_and(|status| status.is_some()) {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
