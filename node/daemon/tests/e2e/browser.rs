//! Drives Chromium over the DevTools protocol: NUL-terminated JSON messages on two pipes.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use starling_testing::has_programs;

use crate::world::SOON;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Chromium aborts its requests with this error when a network interface appears, as when another test starts a
/// container. The web UI repeats its own requests, but cannot repeat those for its files.
const NETWORK_CHANGED: &str = "net::ERR_NETWORK_CHANGED";

/// A page in headless Chromium. [`Browser::close`] fails the test if the page threw an exception or logged a problem.
pub(crate) struct Browser {
    child: Child,
    requests: File,
    responses: BufReader<File>,
    session: Option<String>,
    calls: u64,
    errors: Vec<String>,
    needs_reload: bool,
    _dir: tempfile::TempDir,
}

impl Drop for Browser {
    fn drop(&mut self) {
        if let Some(group) = Pid::from_raw(self.child.id().cast_signed()) {
            let _ = kill_process_group(group, Signal::KILL);
        }
        let _ = self.child.wait();
    }
}

impl Browser {
    /// Whether Chromium is installed. If not, the test is skipped.
    pub(crate) fn is_installed() -> bool {
        has_programs(&["chromium"])
    }

    pub(crate) fn open() -> Self {
        Self::with(&[])
    }

    /// Starts Chromium with additional flags.
    pub(crate) fn with(flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let pipe = |name: &str| {
            let path = dir.path().join(name);
            mknodat(CWD, &path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
            path
        };
        let (requests, responses) = (pipe("requests"), pipe("responses"));
        let child = Command::new("sh")
            .args([
                "-c",
                "profile=$1 orders=$2 answers=$3; shift 3; \
                 exec chromium --headless=new --no-sandbox --disable-gpu --disable-dev-shm-usage \
                 --remote-debugging-pipe --window-size=1280,860 --user-data-dir=\"$profile\" \"$@\" \
                 about:blank 3<\"$orders\" 4>\"$answers\"",
                "browser",
            ])
            .arg(dir.path().join("profile"))
            .args([&requests, &responses])
            .args(flags)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .unwrap();
        let mut browser = Self {
            child,
            requests: File::options().write(true).open(requests).unwrap(),
            responses: BufReader::new(File::open(responses).unwrap()),
            session: None,
            calls: 0,
            errors: Vec::new(),
            needs_reload: false,
            _dir: dir,
        };
        let targets = browser.call("Target.getTargets", &json!({}));
        let targets = targets["targetInfos"].as_array().unwrap();
        let page = targets.iter().find(|it| it["type"] == "page").unwrap();
        let attach = json!({ "targetId": page["targetId"], "flatten": true });
        let attached = browser.call("Target.attachToTarget", &attach);
        browser.session = attached["sessionId"].as_str().map(str::to_owned);
        for part in ["Runtime", "Log", "Page"] {
            browser.call(&format!("{part}.enable"), &json!({}));
        }
        browser
    }

    pub(crate) fn call(&mut self, method: &str, params: &Value) -> Value {
        self.calls += 1;
        let mut request = json!({ "id": self.calls, "method": method, "params": params });
        if let Some(session) = &self.session {
            request["sessionId"] = session.as_str().into();
        }
        write!(self.requests, "{request}\0").unwrap();
        loop {
            let mut response = Vec::new();
            self.responses.read_until(0, &mut response).unwrap();
            assert_eq!(response.pop(), Some(0), "the browser has exited");
            let mut response: Value = serde_json::from_slice(&response).unwrap();
            if response["id"] == self.calls {
                // An expression has no value if the page reloads meanwhile.
                let is_reloading =
                    method == "Runtime.evaluate" && response["error"]["code"] == -32000;
                assert!(
                    is_reloading || response["error"].is_null(),
                    "{method}: {response}"
                );
                return response["result"].take();
            }
            let error_events = ["Runtime.exceptionThrown", "Log.entryAdded"];
            if error_events.iter().any(|kind| response["method"] == *kind) {
                let error = response["params"].to_string();
                if error.contains(NETWORK_CHANGED) {
                    self.needs_reload |= error.contains("/page/") && !error.contains("icon.svg");
                } else {
                    self.errors.push(error);
                }
            }
        }
    }

    pub(crate) fn go(&mut self, url: &str) {
        while self.call("Page.navigate", &json!({ "url": url }))["errorText"] == NETWORK_CHANGED {}
    }

    /// Evaluates a JavaScript expression.
    pub(crate) fn eval(&mut self, expression: &str) -> Value {
        let params =
            json!({ "expression": expression, "returnByValue": true, "awaitPromise": true });
        let mut response = self.call("Runtime.evaluate", &params);
        let failed = &response["exceptionDetails"];
        assert!(failed.is_null(), "{expression}: {failed}");
        response["result"]["value"].take()
    }

    /// Waits until an expression is true; returns how long that took.
    #[track_caller]
    pub(crate) fn until(&mut self, expression: &str) -> Duration {
        let began = Instant::now();
        while self.eval(expression) != true {
            if std::mem::take(&mut self.needs_reload) {
                self.call("Page.reload", &json!({}));
            }
            if began.elapsed() > SOON {
                let text = self.eval("document.body.innerText");
                panic!(
                    "timed out waiting for {expression}\n{text}\n{:#?}",
                    self.errors
                );
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        began.elapsed()
    }

    /// Waits until an element that matches `selector` contains `text`.
    #[track_caller]
    pub(crate) fn shows(&mut self, selector: &str, text: &str) {
        let (selector, text) = (json!(selector), json!(text));
        self.until(&format!(
            "[...document.querySelectorAll({selector})].some((it) => it.innerText.includes({text}))"
        ));
    }

    /// Waits until `count` elements match `selector`.
    #[track_caller]
    pub(crate) fn counts(&mut self, selector: &str, count: usize) -> Duration {
        let selector = json!(selector);
        self.until(&format!(
            "document.querySelectorAll({selector}).length == {count}"
        ))
    }

    /// Waits for an enabled link, button or label with this text inside `scope`, and clicks it.
    #[track_caller]
    pub(crate) fn click(&mut self, scope: &str, text: &str) {
        let (selector, text) = (
            json!(format!("{scope} :is(a, button:enabled, label)")),
            json!(text),
        );
        self.until(&format!(
            "[...document.querySelectorAll({selector})].some((it) => it.innerText == {text} && !it.click())"
        ));
    }

    /// Replaces the text of a field, as by pasting. The field keeps the focus.
    #[track_caller]
    pub(crate) fn fill(&mut self, selector: &str, text: &str) {
        self.counts(selector, 1);
        let field = format!("document.querySelector({})", json!(selector));
        self.eval(&format!("{field}.focus(); {field}.select()"));
        self.call("Input.insertText", &json!({ "text": text }));
    }

    /// Saves a screenshot.
    pub(crate) fn picture(&mut self, path: &Path) {
        let shot = self.call("Page.captureScreenshot", &json!({ "format": "png" }));
        let data = shot["data"].as_str().unwrap();
        let bytes = data_encoding::BASE64.decode(data.as_bytes()).unwrap();
        std::fs::write(path, bytes).unwrap();
    }

    /// Discards the logged responses with a status that the test has caused.
    pub(crate) fn forgive(&mut self, status: &str) {
        let text = format!("responded with a status of {status}");
        self.errors.retain(|error| !error.contains(&text));
    }

    /// Closes the browser, and asserts that the page reported no errors.
    #[track_caller]
    pub(crate) fn close(self) {
        assert!(self.errors.is_empty(), "{:#?}", self.errors);
    }
}
