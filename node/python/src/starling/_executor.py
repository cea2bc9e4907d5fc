"""A `concurrent.futures.Executor` on offers.

One thread answers offers and watches launches, one reports the demand, and a few download results. The job's `count`
is the number of launches made so far plus the number of queued calls.
"""

import atexit
import base64
import concurrent.futures
import itertools
import os
import pickle
import queue
import sys
import threading
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, ParamSpec, TypeVar

import cloudpickle

from . import _run_call
from ._archive import by_destination
from ._client import Client, Files
from ._errors import (
    AlreadyFinishedError,
    ApiError,
    ClosedError,
    GoneError,
    RemoteTraceback,
    StarlingError,
    TaskFailedError,
    TaskLostError,
    UnavailableError,
)
from ._pool import SUPPORT_DIR, Lease, describe_exit, script_job
from ._transport import StrPath, retrying
from ._views import Json, Offer, Task

P = ParamSpec("P")
T = TypeVar("T")

# Larger calls are uploaded as a file, because a job and its launch are limited to 32 KiB.
MAX_INLINE_CALL = 8 << 10
# The API watches at most this many tasks.
MAX_RUNNING = 4096
# The demand that a long queue reports grows in steps of this size.
DEMAND_STEP = 1024
# After this many launches the executor continues in a new job. A job has at most 100,000 tasks.
MAX_LAUNCHES = 50_000
DOWNLOAD_THREADS = 4
POLL_SECONDS = 10
# Seconds without offers from a node that `accept` has declined.
AVOID_SECONDS = 60


@dataclass(eq=False)
class _Call:
    future: Future[Any]
    payload: bytes
    upload: Json | None = None
    losses: int = 0


class Executor(concurrent.futures.Executor):
    """Runs each call in a new process on some node. Without calls it holds no capacity.

    Args:
        max_workers: Maximum number of calls that run at a time. Default: as many as the cluster offers, up to 4,096.
        client: The connection to the daemon. Default: `Client()`.
        python: The interpreter on the nodes. Default: `sys.executable`, or `python3` with `image`.
        files: Files for the working directory of each call, from which modules can be imported.
        accept: Returns whether a call may run on the offered node. A declined node is offered again after a minute.
        retries: How often a call is repeated after it was preempted or its node was lost.
        keep_alive: Time after which calls are stopped if this process dies, in seconds or with a unit.
        keys: Keys of a job file, such as `cpu`, `memory`, `project` or `image`. `cpu` defaults to a request of 1.
    """

    def __init__(
        self,
        max_workers: int | None = None,
        *,
        client: Client | None = None,
        python: StrPath | None = None,
        files: Files = (),
        accept: Callable[[Offer], bool] | None = None,
        retries: int = 3,
        keep_alive: float | str = 30,
        **keys: Any,
    ) -> None:
        if max_workers is not None and max_workers < 1:
            raise ValueError("max_workers must be at least 1")
        self._client = client or Client()
        self._accept = accept
        self._retries = retries
        command, support = script_job("_run_call.py", python, keys)
        support |= {f"{SUPPORT_DIR}/cloudpickle/{it.name}": it for it in Path(cloudpickle.__file__).parent.glob("*.py")}
        if "cpu" not in keys:
            keys.setdefault("request", {"cpu": 1})
        self._submit_job = partial(
            self._client.submit,
            command,
            files=by_destination(files) | support,
            env={**keys.pop("env", {}), _run_call.VERSION_VARIABLE: _run_call.VERSION},
            collect=[_run_call.RESULT_FILE, *keys.pop("collect", [])],
            count=0,
            offers=True,
            keep_alive=keep_alive,
            max_parallel=min(max_workers or MAX_RUNNING, MAX_RUNNING),
            **keys,
        )
        self._lease = Lease(self._client, self._submit_job())
        self._pid = os.getpid()
        # Guards the fields below. Futures are completed without it, because their callbacks may submit calls.
        self._changed = threading.Condition()
        self._unfinished: set[_Call] = set()
        self._queued: OrderedDict[_Call, None] = OrderedDict()
        self._launched: set[int] = set()
        self._is_shut_down = False
        self._error: ClosedError | None = None
        self._closed = threading.Event()
        self._finished: queue.SimpleQueue[tuple[_Call, Task] | None] = queue.SimpleQueue()
        self._downloaders = [self._spawn(self._download_results) for _ in range(DOWNLOAD_THREADS)]
        self._spawn(self._answer_offers)
        self._spawn(self._report_demand)
        atexit.register(self._at_exit)

    @property
    def job(self) -> str:
        """The ID of the job whose tasks are the calls."""
        return self._lease.job

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Queues `fn(*args, **kwargs)`. Raises at once if the call cannot be pickled."""
        call = _Call(Future(), cloudpickle.dumps((fn, args, kwargs)))
        call.future.add_done_callback(lambda _: self._forget(call))
        with self._changed:
            if self._is_shut_down:
                raise RuntimeError("cannot schedule new futures after shutdown")
            if self._error:
                raise ClosedError(*self._error.args) from self._error.__cause__
            self._unfinished.add(call)
            self._queued[call] = None
            self._changed.notify_all()
        return call.future

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        **options: Any,
    ) -> Iterator[T]:
        """Like the built-in `map`. Each process handles `chunksize` items."""
        if chunksize < 1:
            raise ValueError("chunksize must be at least 1")
        items = zip(*iterables, strict=False)
        chunks = iter(lambda: list(itertools.islice(items, chunksize)), [])
        results = super().map(lambda chunk: [fn(*args) for args in chunk], chunks, timeout=timeout, **options)
        return _unchunk(results)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Refuses new calls, and stops the job after the last one. Ctrl-C during the wait stops the running calls."""
        with self._changed:
            self._is_shut_down = True
            cancelled = list(self._queued) if cancel_futures else []
            self._changed.notify_all()
        for call in cancelled:
            call.future.cancel()
        try:
            if wait:
                self._closed.wait()
                # These threads run the futures' callbacks.
                for thread in self._downloaders:
                    thread.join()
        except KeyboardInterrupt:
            self.terminate()
            raise

    def terminate(self) -> None:
        """Cancels the queued calls and stops the running ones, whose futures raise `ClosedError`."""
        self.shutdown(wait=False, cancel_futures=True)
        self._close(ClosedError("the executor was terminated"))

    def __exit__(self, kind: type[BaseException] | None, *exception: object) -> None:
        if kind and issubclass(kind, KeyboardInterrupt):
            self.terminate()
        self.shutdown()

    def _at_exit(self) -> None:
        if os.getpid() != self._pid:
            return
        if isinstance(getattr(sys, "last_value", None), KeyboardInterrupt):
            self.terminate()
        self.shutdown()

    def _forget(self, call: _Call) -> None:
        with self._changed:
            # `wait` and `as_completed` notice a cancellation only through this call.
            if call in self._queued and call.future.cancelled():
                call.future.set_running_or_notify_cancel()
            self._queued.pop(call, None)
            self._unfinished.discard(call)
            call.payload = b""
            self._changed.notify_all()

    def _spawn(self, loop: Callable[[], None]) -> threading.Thread:
        thread = threading.Thread(target=self._run, args=[loop], name=f"starling{loop.__name__}", daemon=True)
        thread.start()
        return thread

    def _run(self, loop: Callable[[], None]) -> None:
        try:
            loop()
        except BaseException as cause:
            error = ClosedError(f"the executor of job {self.job} failed: {cause}")
            error.__cause__ = cause
            self._close(cause if isinstance(cause, ClosedError) else error)

    def _close(self, error: ClosedError) -> None:
        with self._changed:
            if self._error:
                return
            self._error = error
            calls = list(self._unfinished)
            self._changed.notify_all()
        try:
            self._lease.close()
            for call in calls:
                _fail(call, error)
        finally:
            for _ in range(DOWNLOAD_THREADS):
                self._finished.put(None)
            atexit.unregister(self._at_exit)
            self._closed.set()

    def _demand(self) -> tuple[Lease, int]:
        launched = len(self._launched)
        limit = (launched + MAX_RUNNING) // DEMAND_STEP * DEMAND_STEP
        return self._lease, min(launched + len(self._queued), limit, MAX_LAUNCHES)

    def _report_demand(self) -> None:
        reported = self._lease, 0
        while True:
            with self._changed:
                while not (is_done := self._error or (self._is_shut_down and not self._unfinished)):
                    if self._demand() != reported:
                        break
                    self._changed.wait()
                lease, count = reported = self._demand()
            if is_done:
                return self._close(ClosedError("the executor was shut down"))
            # The thread that waits for offers reports a stopped job.
            with suppress(AlreadyFinishedError):
                retrying(partial(self._client.scale, lease.job, count))

    def _answer_offers(self) -> None:
        running: dict[int, _Call] = {}
        while not self._error:
            if len(self._launched) >= MAX_LAUNCHES and not running:
                self._replace_job()
            watch = list(itertools.islice(running, MAX_RUNNING))
            found = retrying(partial(self._client.offers, self.job, wait=POLL_SECONDS, watch=watch))
            if found.state != "active":
                raise self._lease.stopped_error()
            for task in found.finished:
                self._finished.put((running.pop(task.index), task))
            for offer in found.offers:
                # After the loss of both the owner and the host, no node knows of the earlier launch.
                if lost := running.pop(offer.index, None):
                    self._retry(lost, f"task {offer.task} was lost with its node")
                if call := self._answer(offer):
                    running[offer.index] = call

    def _replace_job(self) -> None:
        unused = Lease(self._client, retrying(self._submit_job))
        with self._changed:
            if not self._error:
                unused, self._lease, self._launched = self._lease, unused, set()
                self._changed.notify_all()
        unused.close()

    def _answer(self, offer: Offer) -> _Call | None:
        """Launches the next call or declines the offer. Returns the call if it was launched."""
        is_accepted = self._accept is None or self._accept(offer)
        call = self._take_call(offer) if is_accepted else None
        if call is None:
            with suppress(GoneError, AlreadyFinishedError):
                retrying(partial(self._client.decline, offer, avoid=0 if is_accepted else AVOID_SECONDS))
            return None
        try:
            # An earlier request for this launch may have succeeded without a response.
            with suppress(AlreadyFinishedError):
                retrying(partial(self._launch, offer, call))
            return call
        except UnavailableError:
            raise
        except ApiError as error:
            with self._changed:
                self._launched.discard(offer.index)
                if isinstance(error, GoneError):
                    self._requeue(call)
                    return None
            _fail(call, error)
            return None

    def _take_call(self, offer: Offer) -> _Call | None:
        with self._changed:
            self._launched.discard(offer.index)
            self._changed.notify_all()
            while self._queued:
                call, _ = self._queued.popitem(last=False)
                if call.future.running() or (not self._error and call.future.set_running_or_notify_cancel()):
                    self._launched.add(offer.index)
                    return call
        return None

    def _launch(self, offer: Offer, call: _Call) -> None:
        if len(call.payload) <= MAX_INLINE_CALL:
            self._client.launch(offer, env={_run_call.CALL_VARIABLE: base64.b64encode(call.payload).decode()})
        else:
            # If the offer expires during the upload, the next offer uses it.
            call.upload = call.upload or self._client.upload({"call": call.payload}, _run_call.CALL_DIR)
            self._client.launch(offer, uploads=[call.upload])

    def _requeue(self, call: _Call) -> None:
        with self._changed:
            if call in self._unfinished:
                self._queued[call] = None
                self._queued.move_to_end(call, last=False)
                self._changed.notify_all()

    def _retry(self, call: _Call, reason: str) -> None:
        call.losses += 1
        call.upload = None
        if call.losses > self._retries:
            _fail(call, TaskLostError(f"{reason}; the call has used its {self._retries} retries"))
        else:
            self._requeue(call)

    def _download_results(self) -> None:
        while finished := self._finished.get():
            self._complete(*finished)

    def _complete(self, call: _Call, task: Task) -> None:
        if task.state == "failed" and task.exit_code is None:
            return self._retry(call, f"task {task.id} on {task.node}: {task.reason}")
        files: dict[str, bytes] = {}
        try:
            if task.state == "succeeded":
                files = retrying(partial(self._client.results, task.id.rpartition(".")[0], task.index))
        except (GoneError, UnavailableError) as error:
            return self._retry(call, str(error))
        except StarlingError as error:
            return _fail(call, error)
        if _run_call.RESULT_FILE not in files:
            return _fail(call, TaskFailedError(f"the call returned no result: {describe_exit(self._client, task)}"))
        return _deliver(call, task, files[_run_call.RESULT_FILE])


def _unchunk(chunks: Iterable[list[T]]) -> Iterator[T]:
    """Empties each chunk, because its future still refers to it, and would keep the yielded results alive."""
    for chunk in chunks:
        chunk.reverse()
        while chunk:
            yield chunk.pop()


def _deliver(call: _Call, task: Task, result: bytes) -> None:
    payload, trace = pickle.loads(result)
    try:
        value = pickle.loads(payload)
    except Exception as error:
        value = TaskFailedError(f"cannot unpickle the {'exception' if trace else 'result'} of {task.id}: {error!r}")
        if trace is None:
            value.__cause__ = error
            return _fail(call, value)
    if trace is not None:
        value.__cause__ = RemoteTraceback(f"task {task.id} on {task.node}\n{trace.rstrip()}")
        return _fail(call, value)
    with suppress(InvalidStateError):
        call.future.set_result(value)
    return None


def _fail(call: _Call, error: BaseException) -> None:
    # The future may have been cancelled, or failed by `terminate`.
    with suppress(InvalidStateError):
        call.future.set_exception(error)
