//! Exec sessions in this node's tasks, requested here or through another node. Each session emits an event.

use std::sync::Arc;

use futures::stream;
use parking_lot::Mutex;
use starling_api::{
    ApiError, CopyRequest, Event, EventKind, ExecInput, ExecOutput, ExecRequest, ItemStream,
    LogChunk, LogStream, NodeRef, TerminalSize, codes,
};
use starling_engine::Engine;
use starling_exec::{CommandOutput, Dialogue, Executors, FileCopy, Size, Typed, forward_port};
use starling_http::TaskRef;
use starling_peer::call;
use starling_services::task_port::Port;
use starling_sorted::SortedMap;
use starling_views::{names, views};
use starling_wire::{NodeId, TaskId, Transport};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;

use super::job_logs::{not_run, parse};
use super::node_service::NodeService;
use crate::Cluster;

/// Maximum number of concurrent sessions.
const MAX_SESSIONS: usize = 64;
/// Capacity of a session's input and output queues.
const QUEUE: usize = 64;

/// The open exec sessions on this node.
#[derive(Clone, Debug)]
pub struct Sessions {
    pub(crate) executors: Executors,
    /// Whether exec is enabled.
    pub(crate) allows: bool,
    open: Arc<Mutex<SortedMap<u64, mpsc::Sender<Typed>>>>,
}

/// Removes a session when its output stream is dropped.
struct SessionGuard(Sessions, u64);

impl Drop for SessionGuard {
    fn drop(&mut self) {
        self.0.open.lock().remove(&self.1);
    }
}

const fn size(size: TerminalSize) -> Size {
    Size {
        columns: size.columns,
        rows: size.rows,
    }
}

fn file_copy(request: CopyRequest) -> FileCopy {
    match request {
        CopyRequest::Upload { path, name } => FileCopy::Upload { path, name },
        CopyRequest::Download { path, follow_link } => FileCopy::Download {
            path,
            follows_link: follow_link,
        },
    }
}

/// Checks a request, and describes it for its event. `own_command` is that of a one-off container.
fn describe(
    request: &ExecRequest,
    own_command: Option<&[String]>,
    task: &str,
) -> Result<String, ApiError> {
    let running =
        |command: &[String]| Ok(format!("running `{}` in task {task}", command.join(" ")));
    let copying = |direction, path: &str| match path.is_empty() || path.contains('\0') {
        true => Err(ApiError::invalid(
            "path",
            "the path is invalid",
            "specify a file or directory of the task",
        )),
        false => Ok(format!("copying {direction} `{path}` in task {task}")),
    };
    match (
        request.port,
        &request.copy,
        &request.command[..],
        own_command,
    ) {
        (Some(port), None, ..) => Ok(format!("connection to port {port} of task {task}")),
        (None, Some(CopyRequest::Upload { path, .. }), [], _) => copying("to", path),
        (None, Some(CopyRequest::Download { path, .. }), [], _) => copying("from", path),
        (_, Some(_), ..) => Err(ApiError::invalid(
            "copy",
            "it excludes a command and a port",
            "specify only one of them",
        )),
        (None, None, [], Some(command)) => running(command),
        (None, None, command @ [program, ..], _) if !program.is_empty() => running(command),
        (None, None, ..) => Err(ApiError::invalid(
            "command",
            "no command given",
            "specify a program and its arguments, for example sh",
        )),
    }
}

impl Sessions {
    pub fn new(executors: Executors, allows: bool) -> Self {
        Self {
            executors,
            allows,
            open: Arc::default(),
        }
    }

    /// Registers a session under a random, unguessable ID.
    fn begin(&self) -> Result<(SessionGuard, mpsc::Receiver<Typed>), ApiError> {
        let mut open = self.open.lock();
        if open.len() >= MAX_SESSIONS {
            let text = format!("too many exec sessions on this node (maximum {MAX_SESSIONS})");
            return Err(ApiError::new(codes::BUSY, text));
        }
        let number = rand::random();
        let (input, typed) = mpsc::channel(QUEUE);
        open.insert(number, input);
        Ok((SessionGuard(self.clone(), number), typed))
    }

    /// Sends input to a session's command.
    pub(crate) async fn send_input(&self, session: u64, input: ExecInput) -> Result<(), ApiError> {
        let to = self.open.lock().get(&session).cloned();
        let exited = || ApiError::new(codes::ALREADY_FINISHED, "the command has exited");
        let to = to.ok_or_else(exited)?;
        let bytes = input.bytes().ok_or_else(|| {
            ApiError::invalid("base64", "invalid encoding", "encode the input as Base64")
        })?;
        if !bytes.is_empty() {
            to.send(Typed::Bytes(bytes)).await.map_err(|_| exited())?;
        }
        if let Some(terminal) = input.terminal {
            to.send(Typed::Size(size(terminal)))
                .await
                .map_err(|_| exited())?;
        }
        if input.end {
            to.send(Typed::End).await.map_err(|_| exited())?;
        }
        Ok(())
    }
}

impl NodeService {
    /// Runs a command in a task on this node. `by` is the node that received the user's request.
    pub(crate) async fn exec(
        &self,
        task: TaskId,
        request: ExecRequest,
        by: NodeRef,
    ) -> Result<ItemStream<ExecOutput>, ApiError> {
        if !self.sessions.allows {
            let text = "exec is disabled on this node";
            return Err(ApiError::new(codes::IMPOSSIBLE, text).with_remedy(
                "remove `no_exec` from its configuration, or start it without `--no-exec`",
            ));
        }
        let port = request.port;
        let found = move |engine: &Engine| {
            let held = engine.held().find(|held| held.task == task && held.runs);
            let job = engine.hosted().find(|hosted| hosted.job == task.job);
            let spec = job.and_then(|job| job.spec);
            let port = port.and_then(|port| Some(Port::of(spec?, port, Transport::Tcp)));
            let is_vm = spec.is_some_and(|spec| spec.vm.is_some());
            let own_command = spec
                .filter(|spec| spec.is_one_off())
                .map(|spec| spec.command.clone());
            let me = views::node_ref(engine, &engine.gossip().me());
            let name = names::task(engine, task);
            (
                held.map(|held| held.epoch),
                is_vm,
                own_command,
                port,
                me,
                name,
            )
        };
        let (epoch, is_vm, own_command, port, me, name) = self.read(found).await?;
        if is_vm && port.is_none() {
            let text = "cannot run a command in a virtual machine, or copy its files";
            return Err(ApiError::new(codes::IMPOSSIBLE, text).with_remedy(
                "use `starling logs` to see its console, or publish port 22 to log in",
            ));
        }
        let not_running = || {
            ApiError::new(
                codes::ALREADY_FINISHED,
                format!("task {name} is not running"),
            )
        };
        let epoch = epoch.ok_or_else(not_running)?;
        let what = describe(&request, own_command.as_deref(), &name)?;
        let (open, input) = self.sessions.begin()?;
        let copy = request.copy.map(file_copy);
        let chunk = match copy {
            Some(_) => LogChunk::binary,
            None => LogChunk::new,
        };
        self.emit_exec_event(task, &what, me, by);
        let (output, received) = mpsc::channel(QUEUE);
        let dialogue = Dialogue {
            command: request.command,
            terminal: request.terminal.map(size),
            input,
            output,
        };
        let session = open.1.to_string();
        let executors = self.sessions.executors.clone();
        let ended = async move {
            let key = (task, epoch);
            let code = match (port, copy) {
                (Some(port), _) => match port.address(&executors.network(), key).await {
                    Ok(at) => forward_port(at, dialogue)
                        .await
                        .map_err(|error| error.to_string()),
                    Err(error) => Err(error.to_string()),
                },
                (None, Some(copy)) => executors
                    .copy(key, copy, dialogue)
                    .await
                    .map_err(|error| error.to_string()),
                (None, None) => executors
                    .run_interactive(key, dialogue)
                    .await
                    .map_err(|error| error.to_string()),
            };
            code.map_err(|problem| ApiError::new(codes::IMPOSSIBLE, problem))
        };
        let first = ExecOutput {
            session: Some(session),
            ..ExecOutput::default()
        };
        Ok(output_stream(first, received, chunk, ended, open))
    }

    fn emit_exec_event(&self, task: TaskId, what: &str, me: NodeRef, by: NodeRef) {
        let message = format!("{what}, requested through {}", by.label());
        tracing::info!("{message}");
        let event = Event {
            seq: 0,
            at_ms: self.clock.now().as_millis(),
            node: me,
            kind: EventKind::Exec,
            job: Some(task.job.to_string()),
            task: Some(task.to_string()),
            subject: Some(by),
            message,
        };
        self.handle
            .events
            .push(event, self.clock.dates(), (None, None));
    }
}

/// Streams a command's output, followed by its exit code. Dropping the stream aborts the command.
fn output_stream(
    first: ExecOutput,
    received: mpsc::Receiver<CommandOutput>,
    chunk: fn(LogStream, &[u8]) -> LogChunk,
    ended: impl Future<Output = Result<i32, ApiError>> + Send + 'static,
    open: SessionGuard,
) -> ItemStream<ExecOutput> {
    let received = ReceiverStream::new(received).map(move |received| {
        let (stream, bytes) = match &received {
            CommandOutput::Out(bytes) => (LogStream::Out, bytes),
            CommandOutput::Err(bytes) => (LogStream::Err, bytes),
        };
        Ok(ExecOutput {
            chunk: Some(chunk(stream, bytes)),
            ..ExecOutput::default()
        })
    });
    // The output channel closes when the command exits, so the exit code is the last item.
    let driven = AbortOnDropHandle::new(starling_spawn::spawn(ended));
    let last = stream::once(async move {
        let _open = open;
        let cancelled = |_| Err(ApiError::internal("the command was aborted"));
        let code = driven.await.unwrap_or_else(cancelled)?;
        Ok(ExecOutput {
            exit_code: Some(code),
            ..ExecOutput::default()
        })
    });
    Box::pin(stream::iter([Ok(first)]).chain(received).chain(last))
}

impl Cluster {
    /// The node on which a task runs or last ran.
    pub(crate) async fn host_of(&self, task: &TaskRef) -> Result<(TaskId, NodeRef), ApiError> {
        let (id, owner) = self.find_task(task).await?;
        let tasks = self.tasks_from(id.job, &owner, vec![id.index]).await?;
        let task = tasks.first();
        let task = task.ok_or_else(|| ApiError::not_found("task", &id.to_string()))?;
        let host = task.node.clone().ok_or_else(|| not_run(task))?;
        Ok((id, host))
    }

    /// Runs a command in a task on any node.
    pub(crate) async fn exec_in_task(
        &self,
        task: &TaskRef,
        request: ExecRequest,
    ) -> Result<ItemStream<ExecOutput>, ApiError> {
        let (id, host) = self.host_of(task).await?;
        let node = parse(&host)?;
        let output = if host.id == self.me.id {
            self.local.exec(id, request, self.me.clone()).await?
        } else {
            let request = call::Exec {
                task: id,
                request,
                by: self.me.clone(),
            };
            starling_peer::subscribe(&self.net, node, &request).await?
        };
        // Prefix the session ID with the node, so that later input can be routed to it.
        let named = output.map(move |output: Result<ExecOutput, ApiError>| {
            output.map(|output| ExecOutput {
                session: output.session.map(|session| format!("{node}.{session}")),
                ..output
            })
        });
        Ok(Box::pin(named))
    }

    /// Routes input to an exec session.
    pub(crate) async fn send_exec_input(
        &self,
        session: &str,
        input: ExecInput,
    ) -> Result<(), ApiError> {
        let parts = session.split_once('.');
        let parts = parts.and_then(|(node, number)| {
            Some((node.parse::<NodeId>().ok()?, number.parse::<u64>().ok()?))
        });
        let (node, session) = parts.ok_or_else(|| ApiError::not_found("session", session))?;
        if node.to_string() == self.me.id {
            return self.local.sessions.send_input(session, input).await;
        }
        starling_peer::ask(&self.net, node, &call::ExecInput { session, input }).await
    }
}
