//! The queue of one notification target. It merges bursts, and retries without delaying other targets.

use std::collections::VecDeque;
use std::time::Duration;

use starling_units::Backoff;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::problems::Notification;
use crate::send::Target;

/// Maximum number of notifications that wait for a target.
pub const CAPACITY: usize = 1_000;
/// Minimum time between merged messages, and the first retry delay. Slack allows about one message a second.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The retry delay doubles up to this.
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// A notification that has waited this long is dropped at the next error.
const MAX_AGE: Duration = Duration::from_secs(3_600);

/// Delivers notifications in order, until the channel is closed.
pub async fn deliver(target: &Target, mut incoming: mpsc::Receiver<Notification>) {
    let mut queue = Queue::default();
    let mut backoff = MIN_INTERVAL;
    loop {
        if queue.waiting.is_empty() {
            let Some(first) = incoming.recv().await else {
                return;
            };
            queue.push(target.line(&first), first.about);
        }
        while let Ok(next) = incoming.try_recv() {
            queue.push(target.line(&next), next.about);
        }
        let message = queue.next_message(target.merge_limit());
        let mut pause = match target.merge_limit() {
            0 => Duration::ZERO,
            _ => MIN_INTERVAL,
        };
        let result = target.send(&message.text, &message.about).await;
        if let Err(error) = &result {
            tracing::warn!(%error, "cannot send a notification through {}", target.name());
        }
        if let Some(delay) = result.err().and_then(|error| error.retry_after()) {
            pause = match delay.is_zero() {
                true => backoff,
                false => delay.clamp(MIN_INTERVAL, MAX_AGE),
            };
            backoff = Backoff::new(MIN_INTERVAL, MAX_BACKOFF).after(backoff);
            queue.expire(Instant::now());
        } else {
            backoff = MIN_INTERVAL;
            queue.remove(&message);
        }
        tokio::time::sleep(pause).await;
    }
}

struct Entry {
    line: String,
    about: String,
    queued: Instant,
}

/// One or more notifications.
struct Message {
    text: String,
    about: String,
    entries: usize,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Entry>,
    /// Number of notifications that were dropped since the last message.
    dropped: usize,
}

impl Queue {
    fn push(&mut self, line: String, about: String) {
        if self.waiting.len() == CAPACITY {
            self.waiting.pop_front();
            self.dropped += 1;
        }
        let queued = Instant::now();
        self.waiting.push_back(Entry {
            line,
            about,
            queued,
        });
    }

    fn expire(&mut self, now: Instant) {
        let before = self.waiting.len();
        self.waiting.retain(|entry| entry.queued + MAX_AGE > now);
        self.dropped += before - self.waiting.len();
    }

    /// The oldest notification, with as many more as fit into `limit` bytes. A loss is reported first.
    fn next_message(&self, limit: usize) -> Message {
        let mut message = Message {
            text: String::new(),
            about: String::new(),
            entries: 0,
        };
        if self.dropped > 0 {
            message.text = format!(
                "{} notifications could not be delivered; see `starling status` and `starling events`",
                self.dropped
            );
            "dropped".clone_into(&mut message.about);
        }
        for entry in &self.waiting {
            if message.text.is_empty() {
                message.about.clone_from(&entry.about);
            } else if message.text.len() + entry.line.len() < limit {
                message.text.push('\n');
            } else {
                break;
            }
            message.text.push_str(&entry.line);
            message.entries += 1;
        }
        message
    }

    fn remove(&mut self, message: &Message) {
        self.waiting.drain(..message.entries);
        self.dropped = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages(mut queue: Queue, limit: usize) -> Vec<String> {
        let mut texts = Vec::new();
        while !queue.waiting.is_empty() {
            let message = queue.next_message(limit);
            queue.remove(&message);
            texts.push(message.text);
        }
        texts
    }

    fn queue(count: usize) -> Queue {
        let mut queue = Queue::default();
        (0..count).for_each(|at| queue.push(format!("n{at}"), String::new()));
        queue
    }

    #[test]
    fn a_burst_is_merged_up_to_the_limit() {
        assert_eq!(messages(queue(3), 0), ["n0", "n1", "n2"]);
        assert_eq!(messages(queue(3), 7), ["n0\nn1", "n2"]);
        assert_eq!(messages(queue(3), 8), ["n0\nn1\nn2"]);
    }

    #[test]
    fn dropped_notifications_are_counted_in_the_next_message() {
        let texts = messages(queue(CAPACITY + 2), 0);
        assert!(
            texts[0].starts_with("2 notifications could not"),
            "{}",
            texts[0]
        );
        assert_eq!((&*texts[1], texts.len()), ("n2", CAPACITY + 1));
        let mut queue = queue(3);
        queue.expire(Instant::now() + MAX_AGE);
        queue.push("new".into(), String::new());
        let texts = messages(queue, 2_000);
        assert!(
            texts[0].starts_with("3 ") && texts[0].ends_with("\nnew"),
            "{texts:?}"
        );
    }
}
