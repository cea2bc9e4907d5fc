//! The daemon's side of the connection to one proxy. It sends the differences between what the proxy has and what it should
//! have, so a slow proxy causes no backlog.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use starling_proxy::channel::{Reader, Writer};
use starling_proxy::protocol::{Answer, Label, Notice, Order, Question, Role};
use starling_proxy::{View, relay};
use starling_sorted::SortedMap;
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::launch::{self, Attached};
use super::{Published, Supervisor};
use crate::directory::Directory;

/// Interval between checks that the proxy responds, and the number of failed ones after which it is killed.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const MAX_MISSED: u32 = 4;
/// Maximum time for the proxy to exit with the node.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of answers that wait to be written.
const QUEUE: usize = 256;

type Answered = (Order, Vec<OwnedFd>);

pub(super) struct Session {
    pub(super) number: u64,
    pub(super) directory: Directory,
    pub(super) key: [u8; 32],
    /// Takes the listeners from this proxy.
    pub(super) drain: CancellationToken,
    /// The same for the proxies that this one replaces once it has the listeners.
    pub(super) replaces: Vec<CancellationToken>,
}

/// What the proxy has received.
#[derive(Default)]
struct Sent {
    published: Published,
    view: Arc<View>,
    descriptors: SortedMap<Label, (u64, Option<Role>)>,
}

impl Session {
    fn supervisor(&self) -> &Supervisor {
        self.directory.proxy()
    }

    /// Serves the proxy until it ends, and returns the cause.
    pub(super) async fn run(self, proxy: Attached) -> String {
        let Attached {
            mut reader,
            mut writer,
            hello,
            socket,
            held,
        } = proxy;
        let ((answers, answered), missed) = (mpsc::channel(QUEUE), AtomicU32::new(0));
        let watch = async {
            while missed.fetch_add(1, Ordering::Relaxed) < MAX_MISSED {
                sleep(CHECK_INTERVAL).await;
                if missed.load(Ordering::Relaxed) > 1 {
                    self.supervisor().request_usage();
                }
            }
        };
        let is_hung = tokio::select! {
            biased;
            _ = self.read(&mut reader, answers, &missed) => false,
            _ = self.write(&mut writer, held, answered) => false,
            () = watch => true,
        };
        launch::remove(&socket).await;
        let status = launch::reap(hello.pid).await.filter(|_| !is_hung);
        status.unwrap_or_else(|| {
            if is_hung {
                "it did not respond"
            } else {
                "it exited"
            }
            .to_owned()
        })
    }

    async fn write(
        &self,
        writer: &mut Writer,
        held: SortedMap<Label, u64>,
        mut answered: mpsc::Receiver<Answered>,
    ) -> io::Result<()> {
        let shared = &*self.supervisor().0;
        let (mut tasks, mut published) = (self.directory.changes(), shared.published.subscribe());
        let (mut descriptors, mut requested) =
            (shared.descriptors.changes(), shared.requested.subscribe());
        let mut sent = Sent {
            descriptors: held
                .into_iter()
                .map(|(label, number)| (label, (number, None)))
                .collect(),
            ..Sent::default()
        };
        let serve = async {
            // A link is admitted only from a member.
            drop(published.wait_for(|it| it.cluster.is_some()).await);
            writer.tell(&Order::Begin(self.key)).await?;
            requested.mark_changed();
            let mut is_draining = false;
            loop {
                self.send_state(writer, &mut sent).await?;
                if !is_draining && self.drain.is_cancelled() {
                    is_draining = true;
                    writer.tell(&Order::Drain).await?;
                }
                if !is_draining {
                    self.send_descriptors(writer, &mut sent).await?;
                    self.replaces.iter().for_each(CancellationToken::cancel);
                }
                loop {
                    let connection = async { shared.connections.1.lock().await.recv().await };
                    let (order, files) = tokio::select! {
                        biased;
                        () = shared.exit.cancelled() => return io::Result::Ok(()),
                        _ = published.changed() => break,
                        _ = descriptors.changed(), if !is_draining => break,
                        () = self.drain.cancelled(), if !is_draining => break,
                        _ = requested.changed() => (Order::Measure(*requested.borrow()), Vec::new()),
                        Some(answer) = answered.recv() => answer,
                        Some(connection) = connection, if !is_draining => connection,
                        _ = tasks.next() => break,
                    };
                    writer.send(&order, &files).await?;
                }
            }
        };
        let exit = async {
            shared.exit.cancelled().await;
            sleep(EXIT_TIMEOUT).await;
        };
        tokio::select! {
            served = serve => served?,
            () = exit => return Ok(()),
        }
        let exited = async {
            writer.tell(&Order::Exit).await?;
            std::future::pending().await
        };
        timeout(EXIT_TIMEOUT, exited).await?
    }

    async fn send_state(&self, writer: &mut Writer, sent: &mut Sent) -> io::Result<()> {
        fn changed<T>(new: &Option<Arc<T>>, old: &Option<Arc<T>>) -> Option<Arc<T>> {
            new.clone()
                .filter(|new| !old.as_ref().is_some_and(|old| Arc::ptr_eq(new, old)))
        }
        let (new, view) = (
            self.supervisor().0.published.borrow().clone(),
            self.directory.view(),
        );
        if self.directory.engine().keeps_tasks() {
            // The daemon is closing its links, but the other nodes remain reachable for the proxy.
            return Ok(());
        }
        let (old, before) = (&sent.published, sent.view.reports());
        let mut orders = Vec::from_iter(changed(&new.cluster, &old.cluster).map(Order::Cluster));
        orders.extend(changed(&new.certificates, &old.certificates).map(Order::Certificates));
        for (node, report) in view.reports() {
            if before.get(node).is_none_or(|it| !Arc::ptr_eq(it, report)) {
                orders.push(Order::Report(*node, Some(Arc::clone(report))));
            }
        }
        let gone = before
            .keys()
            .filter(|node| !view.reports().contains_key(node));
        orders.extend(gone.map(|node| Order::Report(*node, None)));
        orders.extend(changed(&new.routes, &old.routes).map(Order::Routes));
        for order in orders {
            writer.tell(&order).await?;
        }
        (sent.published, sent.view) = (new, view);
        Ok(())
    }

    async fn send_descriptors(&self, writer: &mut Writer, sent: &mut Sent) -> io::Result<()> {
        let all = self.supervisor().descriptors().all();
        let closed = sent
            .descriptors
            .extract_if(.., |label, _| !all.contains_key(label));
        for (label, _) in Vec::from_iter(closed) {
            writer.tell(&Order::Close(label)).await?;
        }
        for (label, descriptor) in all {
            let state = (descriptor.number, descriptor.role());
            if sent.descriptors.get(&label) != Some(&state) {
                let role = state.1.clone().unwrap_or(Role::Unused);
                writer
                    .send(&Order::Keep(label, role), &[descriptor])
                    .await?;
                sent.descriptors.insert(label, state);
            }
        }
        Ok(())
    }

    async fn read(
        &self,
        reader: &mut Reader,
        answers: mpsc::Sender<Answered>,
        missed: &AtomicU32,
    ) -> io::Result<()> {
        loop {
            let (notice, _) = reader.next().await?;
            missed.store(0, Ordering::Relaxed);
            match notice {
                // The proxy's own limits bound the number of its questions.
                Notice::Ask(number, question) => drop(starling_spawn::spawn(answer(
                    self.directory.clone(),
                    number,
                    question,
                    answers.clone(),
                ))),
                Notice::Wake(job) => self.directory.request_wake(job),
                Notice::Usage(request, usage) => {
                    let shared = &self.supervisor().0;
                    shared
                        .traffic
                        .lock()
                        .record(self.number, usage, tokio::time::Instant::now());
                    shared
                        .measured
                        .send_modify(|all| _ = all.insert(self.number, request));
                }
                Notice::Log(level, text) => match &*level {
                    "ERROR" => tracing::error!("proxy: {text}"),
                    "WARN" => tracing::warn!("proxy: {text}"),
                    // The proxy has applied the filter for its own modules.
                    _ => tracing::info!("proxy: {text}"),
                },
                Notice::Descriptor(_) | Notice::Hello(_) => {}
            }
        }
    }
}

async fn answer(
    directory: Directory,
    number: u64,
    question: Question,
    answers: mpsc::Sender<Answered>,
) {
    // The proxy may be gone.
    let reply =
        async |answer, files| drop(answers.send((Order::Answer(number, answer), files)).await);
    match question {
        Question::Address(key, transport, port) => {
            let address = directory.local().resolve(key, (transport, port)).await;
            reply(address.map(Answer::Address), Vec::new()).await;
        }
        Question::Challenge(token) => {
            let challenges = directory.proxy().0.challenges.get();
            let found =
                futures::future::OptionFuture::from(challenges.map(|find| find(token))).await;
            reply(
                found
                    .flatten()
                    .map(Answer::Challenge)
                    .ok_or_else(String::new),
                Vec::new(),
            )
            .await;
        }
        Question::Call(node, open) => {
            let opened = async {
                let (own, other) = UnixStream::pair()
                    .and_then(|(own, other)| Ok((own, other.into_std()?)))
                    .map_err(|it| it.to_string())?;
                Ok((own, other, directory.call(node, open).await?))
            };
            match opened.await {
                Ok((own, other, call)) => {
                    reply(Ok(Answer::Call), vec![other.into()]).await;
                    // After an error, both streams are closed.
                    let _ = relay(own, call).await;
                }
                Err(error) => reply(Err(error), Vec::new()).await,
            }
        }
    }
}
