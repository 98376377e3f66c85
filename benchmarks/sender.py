"""Sends one request repeatedly over several connections, from a separate process."""

from __future__ import annotations

import itertools
import multiprocessing
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from multiprocessing.connection import Connection as Pipe
from typing import Self

import pycurl

from benchmarks.request import Request
from benchmarks.summaries import Measurement

_RESPONSE_SECONDS = 60.0
_OK = 200


class Sender:
    """Sends requests in a closed loop on each connection. Use as a context manager."""

    def __init__(self) -> None:
        context = multiprocessing.get_context("spawn")
        self._pipe, other = context.Pipe()
        self._process = context.Process(target=_serve, args=(other,), daemon=True)

    def __enter__(self) -> Self:
        self._process.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._process.terminate()
        self._process.join()

    def send(self, request: Request, connections: int, seconds: float, *, keep_open: bool = False) -> int:
        """Send for some seconds; return the number of responses.

        With ``keep_open``, the next call uses the same connections.

        Raises:
            RuntimeError: A request was rejected, or the sender process did not respond.
        """
        self._pipe.send((request, connections, seconds, keep_open))
        if not self._pipe.poll(_RESPONSE_SECONDS + seconds):
            raise RuntimeError("the process that sends the requests does not respond")
        responses: int | str = self._pipe.recv()
        if isinstance(responses, str):
            raise RuntimeError(responses)
        return responses

    def measure(
        self,
        request: Request,
        connections: int,
        cpu_seconds: Callable[[], float],
        warm_up_seconds: float,
        seconds: float,
    ) -> tuple[float, float]:
        """Return responses per second and the CPU microseconds of each, given the server's CPU clock.

        The warm-up opens the connections, so their handshakes are not measured.
        """
        with self.warmed_up(request, connections, cpu_seconds, warm_up_seconds, seconds) as measure:
            return measure()

    @contextmanager
    def warmed_up(
        self,
        request: Request,
        connections: int,
        cpu_seconds: Callable[[], float],
        warm_up_seconds: float,
        seconds: float,
    ) -> Iterator[Measurement]:
        """Provide a measurement that can be repeated on the same connections."""

        def measure() -> tuple[float, float]:
            before = cpu_seconds()
            began = time.monotonic()
            done = self.send(request, connections, seconds, keep_open=True)
            return done / (time.monotonic() - began), (cpu_seconds() - before) * 1e6 / done

        self.send(request, connections, warm_up_seconds, keep_open=True)
        yield measure
        self.send(request, connections=0, seconds=0)  # closes the connections


def _serve(pipe: Pipe) -> None:
    multi = pycurl.CurlMulti()  # it owns the connections
    while True:
        request, connections, seconds, keep_open = pipe.recv()
        multi.setopt(pycurl.M_MAXCONNECTS, connections)
        multi.setopt(pycurl.M_PIPELINING, pycurl.PIPE_NOTHING)  # also with HTTP/2, one request at a time
        urls = itertools.islice(itertools.cycle((request.url, *request.other_urls)), connections)
        try:
            pipe.send(_drive(multi, [_handle(request, url) for url in urls], seconds, request.is_grpc))
        except RuntimeError as error:
            pipe.send(str(error))
            keep_open = False
        if not keep_open:
            multi.close()
            multi = pycurl.CurlMulti()


def _handle(request: Request, url: str) -> pycurl.Curl:
    handle = pycurl.Curl()
    for option, value in (
        (pycurl.URL, url),
        (pycurl.HTTPHEADER, [*request.headers, "Expect:"]),
        (
            pycurl.HTTP_VERSION,
            pycurl.CURL_HTTP_VERSION_2TLS if request.is_grpc else pycurl.CURL_HTTP_VERSION_1_1,
        ),
        (pycurl.NOSIGNAL, 1),
        (pycurl.PROXY, ""),
        (pycurl.NOPROXY, ""),
        (pycurl.WRITEFUNCTION, len),
    ):
        handle.setopt(option, value)
    if request.ca_file:
        handle.setopt(pycurl.CAINFO, request.ca_file)
    if request.client_identity:
        handle.setopt(pycurl.SSLCERT, request.client_identity.certificate_file)
        handle.setopt(pycurl.SSLKEY, request.client_identity.key_file)
    if request.body is not None:
        handle.setopt(pycurl.POSTFIELDS, request.body)
    return handle


def _drive(multi: pycurl.CurlMulti, handles: list[pycurl.Curl], seconds: float, is_grpc: bool) -> int:
    """Keep all handles busy; return how many requests succeeded.

    Raises:
        RuntimeError: A request was rejected.
    """
    done = 0
    for handle in handles:
        multi.add_handle(handle)
    until = time.monotonic() + seconds
    busy = len(handles)
    while busy:
        multi.perform()
        _, succeeded, failed = multi.info_read()
        for handle in (*succeeded, *(one for one, *_ in failed)):
            if handle.getinfo(pycurl.RESPONSE_CODE) != _OK:
                raise RuntimeError(f"a request failed with status {handle.getinfo(pycurl.RESPONSE_CODE)}")
            # A failed unary call also has the status 200, but no message.
            if is_grpc and not handle.getinfo(pycurl.SIZE_DOWNLOAD_T):
                raise RuntimeError("a gRPC call failed")
            done += 1
            multi.remove_handle(handle)
            if time.monotonic() < until:
                multi.add_handle(handle)
            else:
                busy -= 1
        if not succeeded:
            multi.select(0.1)
    return done
