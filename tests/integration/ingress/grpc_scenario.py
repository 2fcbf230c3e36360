"""Makes gRPC calls through a real proxy, and prints what happened as JSON. It runs in a network namespace of its own."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from queue import SimpleQueue

import grpc

from stackd.ingress.desired_state import NodeIngress
from stackd.ingress.haproxy_runtime import HaproxyRuntime
from stackd.ingress.reconciler import IngressReconciler
from tests.support.fakes.ingress_namespace import FakeIngressHost
from tests.support.servers.ingress_proxy import TASK, TASK_PORT, a_route

TIMEOUT_SECONDS = 20


def answer(requests: Iterator[bytes], context: grpc.ServicerContext) -> Iterator[bytes]:
    """Echo each message, unless it asks for something else."""
    for request in requests:
        if request == b"fail":
            context.abort(grpc.StatusCode.NOT_FOUND, "no such order")
        if request == b"crash":
            os._exit(1)
        if request == b"watch":
            yield from watch(context)
        else:
            yield request


def watch(context: grpc.ServicerContext) -> Iterator[bytes]:
    """Send one message, and print whether the call is then cancelled. gRPC may not resume this generator after that."""
    ended = threading.Event()
    context.add_callback(ended.set)

    def report() -> None:
        print("cancelled" if ended.wait(TIMEOUT_SECONDS) else "still running", flush=True)

    reporter = threading.Thread(target=report)
    reporter.start()
    yield b"watch"
    reporter.join()


def run_task() -> None:
    handler = grpc.method_handlers_generic_handler("shop", {"call": grpc.stream_stream_rpc_method_handler(answer)})
    server = grpc.server(ThreadPoolExecutor(4), handlers=(handler,))
    server.add_insecure_port(f"{TASK.address}:{TASK_PORT}")
    server.start()
    print("listening", flush=True)
    sys.stdin.read()


def result_of(responses: grpc.Call) -> str:
    """Read a call to its end, and return its messages and its status."""
    words = []
    try:
        words.extend(response.decode() for response in responses)
    except grpc.RpcError as error:
        return " ".join([*words, error.code().name, error.details()])
    return " ".join([*words, "OK"])


def cancel(responses: grpc.Call, task: subprocess.Popen[str]) -> str:
    """Cancel a call after its first message, and return what the task has noticed."""
    next(responses)
    responses.cancel()
    return task.stdout.readline().strip()


def make_calls(folder: Path, proxy: IngressReconciler, task: subprocess.Popen[str]) -> Iterator[tuple[str, object]]:
    def serve(**fields: object) -> None:
        proxy.submit(NodeIngress(ports=(80, 443), sites=(a_route("a.test", http2=True, secure=False, **fields),)))
        proxy.barrier().result(60)

    serve(servers=(), waits=True)
    channel = grpc.insecure_channel("127.0.0.1:80", (("grpc.default_authority", "a.test"), ("grpc.enable_http_proxy", 0)))
    method = channel.stream_stream("/shop/call")
    # HAProxy 2.6 loses a lone status that overtakes the end of the request. A unary request ends with its message.
    calls = (
        lambda: method(iter([b"a", b"b"]), timeout=TIMEOUT_SECONDS),
        lambda: channel.unary_stream("/shop/call")(b"fail", timeout=TIMEOUT_SECONDS),
        lambda: method(iter([b"a", b"fail"]), timeout=TIMEOUT_SECONDS),
    )
    held = [call() for call in calls]
    while not held[0].done() and "\nwait,FRONTEND,,,3," not in HaproxyRuntime(folder)._send("show stat -1 1 -1"):
        time.sleep(0.02)
    serve()
    yield "held", [result_of(responses) for responses in held]
    yield "direct", [result_of(call()) for call in calls]

    requests = SimpleQueue[bytes]()
    responses = method(iter(requests.get, b""), timeout=TIMEOUT_SECONDS)
    for message in (b"a", bytes(1_000_000), b"b"):
        requests.put(message)
        assert next(responses) == message
    requests.put(b"fail")
    yield "dialogue", result_of(responses)

    unfinished = SimpleQueue[bytes]()
    unfinished.put(b"watch")
    yield "cancel while sending", cancel(method(iter(unfinished.get, b"")), task)
    yield "cancel after sending", cancel(channel.unary_stream("/shop/call")(b"watch"), task)

    yield "crash", result_of(channel.unary_stream("/shop/call")(b"crash", timeout=TIMEOUT_SECONDS))


def main(folder: Path) -> None:
    proxy = IngressReconciler(FakeIngressHost(folder))
    with subprocess.Popen([sys.executable, __file__], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as task:
        task.stdout.readline()
        proxy.open()
        try:
            print(json.dumps(dict(make_calls(folder, proxy, task))), flush=True)
        finally:
            proxy.remove()


if __name__ == "__main__":
    if sys.argv[1:]:
        main(Path(sys.argv[1]))
    else:
        run_task()
    os._exit(0)  # gRPC's threads may never exit
