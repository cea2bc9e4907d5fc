//! The subset of server-sent events that the API uses. Each event is one JSON value. An event named `error` carries an
//! [`ApiError`] and ends the stream. Comments are keep-alives.

use std::collections::VecDeque;
use std::io::BufRead;
use std::marker::PhantomData;
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde::de::DeserializeOwned;

use crate::{ApiError, ClientError};

/// Time without data after which the connection is considered dead. The daemon sends a keep-alive every 15 seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(50);

/// Maximum length of a line or an event, in bytes.
const MAX_LINE: usize = 4 << 20;

/// A stream of JSON values from the daemon.
#[derive(Debug)]
pub struct Streamed<T> {
    body: Incoming,
    at: String,
    lines: Lines,
    finished: bool,
    item: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> Streamed<T> {
    pub(crate) fn new(body: Incoming, at: String) -> Self {
        Self {
            body,
            at,
            lines: Lines::default(),
            finished: false,
            item: PhantomData,
        }
    }

    /// Returns the next value, or `None` at the end of the stream. An error ends the stream. This method is cancel
    /// safe.
    pub async fn next(&mut self) -> Option<Result<T, ClientError>> {
        while !self.finished {
            if let Some(event) = self.lines.pop() {
                let item = self.open(&event);
                self.finished = item.is_err();
                return Some(item);
            }
            let frame = tokio::time::timeout(IDLE_TIMEOUT, self.body.frame()).await;
            let problem = match frame {
                Ok(None) => {
                    self.finished = true;
                    return None;
                }
                Ok(Some(Ok(frame))) => match frame.into_data().map(|data| self.lines.push(&data)) {
                    Ok(false) => "an event is too long".to_owned(),
                    _ => continue,
                },
                Ok(Some(Err(error))) => error.to_string(),
                Err(_) => "the stream timed out".to_owned(),
            };
            self.finished = true;
            return Some(Err(self.broken(problem)));
        }
        None
    }

    fn open(&self, event: &Raw) -> Result<T, ClientError> {
        if event.name == b"error" {
            let error = serde_json::from_slice::<ApiError>(&event.data).unwrap_or_else(|_| {
                ApiError::internal(String::from_utf8_lossy(&event.data).into_owned())
            });
            return Err(ClientError::Refused(error));
        }
        serde_json::from_slice(&event.data)
            .map_err(|error| self.broken(format!("cannot decode an event: {error}")))
    }

    fn broken(&self, problem: String) -> ClientError {
        ClientError::Broken {
            at: self.at.clone(),
            problem,
        }
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Raw {
    name: Vec<u8>,
    data: Vec<u8>,
}

/// Splits a byte stream into events.
#[derive(Debug, Default)]
struct Lines {
    rest: Vec<u8>,
    event: Raw,
    ready: VecDeque<Raw>,
}

impl Lines {
    /// Appends bytes. Returns false if a line or an event is too long.
    fn push(&mut self, mut bytes: &[u8]) -> bool {
        // Reading from a slice does not fail.
        while bytes.read_until(b'\n', &mut self.rest).is_ok() && self.rest.ends_with(b"\n") {
            let line = std::mem::take(&mut self.rest);
            self.line(line.trim_ascii_end());
        }
        self.rest.len() <= MAX_LINE && self.event.data.len() <= MAX_LINE
    }

    fn line(&mut self, line: &[u8]) {
        if line.is_empty() {
            let event = std::mem::take(&mut self.event);
            if !event.data.is_empty() {
                self.ready.push_back(event);
            }
        } else if let Some(name) = line.strip_prefix(b"event:") {
            self.event.name = name.trim_ascii_start().to_vec();
        } else if let Some(data) = line.strip_prefix(b"data:") {
            if !self.event.data.is_empty() {
                self.event.data.push(b'\n');
            }
            self.event.data.extend_from_slice(data.trim_ascii_start());
        }
    }

    fn pop(&mut self) -> Option<Raw> {
        self.ready.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_parse_across_any_chunk_boundary() {
        let text = ": hello\n\nid: 7\ndata: {\"a\":1}\n\nevent: error\r\ndata:one\ndata: two\n\n";
        for size in 1..text.len() {
            let mut lines = Lines::default();
            for piece in text.as_bytes().chunks(size) {
                assert!(lines.push(piece));
            }
            let raw = |name: &str, data: &str| Raw {
                name: name.into(),
                data: data.into(),
            };
            assert_eq!(lines.pop(), Some(raw("", "{\"a\":1}")), "{size}");
            assert_eq!(lines.pop(), Some(raw("error", "one\ntwo")), "{size}");
            assert_eq!(lines.pop(), None);
        }
    }

    #[test]
    fn an_overlong_line_is_rejected() {
        let mut lines = Lines::default();
        let mut fine = true;
        for _ in 0..=MAX_LINE / 1024 {
            fine = lines.push(&[b'x'; 1024]);
        }
        assert!(!fine);
    }
}
