//! Notification targets: a shell command or a web service.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::process::Command;

use crate::command::feed;
use crate::problems::Notification;

/// Maximum length of a notification in bytes. When escaped, it still fits into a message to Discord.
const MAX_TEXT: usize = 1_000;
const DISCORD_MARKUP: &str = "\\*_~`|<>[]#";
/// The message flag that turns off link previews.
const DISCORD_SUPPRESS_EMBEDS: u32 = 1 << 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Receives the text on its standard input.
    Command,
    /// Plain text, as ntfy expects.
    Ntfy,
    Slack,
    Discord,
    /// JSON with `text` and `about`.
    Webhook,
}

const KINDS: [(&str, Kind); 5] = [
    ("command", Kind::Command),
    ("ntfy", Kind::Ntfy),
    ("slack", Kind::Slack),
    ("discord", Kind::Discord),
    ("webhook", Kind::Webhook),
];

/// A destination for notifications.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    kind: Kind,
    /// A shell command or a URL.
    to: String,
}

/// Parses the `KIND=TARGET` value of `--notify`.
pub fn parse(text: &str) -> Result<Target, String> {
    let names = KINDS.map(|(name, _)| name).join(", ");
    let (name, to) = text
        .split_once('=')
        .ok_or_else(|| format!("expected KIND=TARGET, where KIND is one of {names}"))?;
    let kind = KINDS.iter().find(|(known, _)| *known == name);
    let (_, kind) = kind.ok_or_else(|| format!("unknown kind `{name}`; use one of {names}"))?;
    if to.is_empty() || to.contains(char::is_control) {
        return Err("the target is empty or contains control characters".to_owned());
    }
    if *kind != Kind::Command {
        starling_api::text::web_address(to)?;
    }
    Ok(Target {
        kind: *kind,
        to: to.to_owned(),
    })
}

impl Target {
    /// The target's kind. Safe to log, unlike the command or URL, which may be a secret.
    pub(crate) fn name(&self) -> &'static str {
        let mut kinds = KINDS.iter();
        let kind = kinds.find(|(_, kind)| *kind == self.kind);
        kind.map_or("", |(name, _)| name)
    }

    /// The maximum size of a message with several notifications in bytes; 0 if each is sent by itself, because a program
    /// reads it.
    pub(crate) const fn merge_limit(&self) -> usize {
        match self.kind {
            Kind::Command | Kind::Webhook => 0,
            Kind::Discord => 2_000,
            Kind::Ntfy | Kind::Slack => 4_000,
        }
    }

    /// Formats a notification as one line. Names and exit reasons are user input, so markup in them is escaped.
    pub(crate) fn line(&self, notification: &Notification) -> String {
        let text = notification.text.replace(char::is_control, " ");
        let text = &text[..text.floor_char_boundary(MAX_TEXT)];
        let mut line = String::new();
        for letter in text.chars() {
            match (self.kind, letter) {
                (Kind::Slack, '&') => line.push_str("&amp;"),
                (Kind::Slack, '<') => line.push_str("&lt;"),
                (Kind::Slack, '>') => line.push_str("&gt;"),
                (Kind::Discord, _) if DISCORD_MARKUP.contains(letter) => {
                    line.extend(['\\', letter])
                }
                _ => line.push(letter),
            }
        }
        line
    }

    /// Sends one or more lines. `about` is the topic key of the first.
    pub(crate) async fn send(&self, text: &str, about: &str) -> Result<(), SendError> {
        let json = |body: Value| (starling_outbound::JSON, body.to_string());
        let (header, body) = match self.kind {
            Kind::Command => {
                let mut command = Command::new("sh");
                command.args(["-c", &self.to]).env("STARLING_ABOUT", about);
                let result = feed(command, &format!("{text}\n")).await;
                return result.map_err(SendError::Command);
            }
            Kind::Ntfy => (("Title", "Starling"), text.to_owned()),
            Kind::Slack => json(json!({ "text": text, "mrkdwn": false, "unfurl_links": false })),
            Kind::Discord => json(json!({
                "content": text,
                "allowed_mentions": { "parse": [] },
                "flags": DISCORD_SUPPRESS_EMBEDS,
            })),
            Kind::Webhook => json(json!({ "text": text, "about": about })),
        };
        Ok(starling_outbound::post(&self.to, &[header], body).await?)
    }
}

/// A message that was not delivered.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    #[error("{0}")]
    Command(String),
    #[error(transparent)]
    Post(#[from] starling_outbound::HttpError),
}

impl SendError {
    /// See [`starling_outbound::HttpError::retry_after`]. A command is not repeated, because it may have had an effect.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Command(_) => None,
            Self::Post(error) => error.retry_after(),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn invalid_targets_are_refused_with_a_remedy() {
        for (text, word) in [
            ("ntfy", "KIND=TARGET"),
            ("mail=me", "ntfy"),
            ("slack=hooks.slack.com/x", "https://"),
            ("command=", "empty"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(word), "{text}: {error}");
        }
    }

    #[test]
    fn markup_is_escaped_for_each_service() {
        let notification = Notification {
            about: String::new(),
            text: "<!channel> & [a](b)\n*c*".into(),
            is_resolved: false,
        };
        let line = |kind: &str| {
            parse(&format!("{kind}=http://localhost"))
                .unwrap()
                .line(&notification)
        };
        assert_eq!(line("slack"), "&lt;!channel&gt; &amp; [a](b) *c*");
        assert_eq!(line("discord"), r"\<!channel\> & \[a\](b) \*c\*");
        assert_eq!(line("ntfy"), "<!channel> & [a](b) *c*");
    }

    #[tokio::test]
    async fn a_command_receives_the_text_and_its_failure_is_reported() {
        let (text, about) = ("attic is unreachable", "away attic");
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("received");
        let target = parse(&format!("command=cat >{}", file.display())).unwrap();
        target.send(text, about).await.unwrap();
        assert_eq!(
            std::fs::read_to_string(file).unwrap(),
            "attic is unreachable\n"
        );
        let target = parse("command=echo no >&2; exit 3").unwrap();
        let error = target.send(text, about).await.unwrap_err().to_string();
        assert!(error.contains("no") && error.contains('3'), "{error}");
    }
}
