"""gRPC without TLS: `serve PORT` answers with its copy's name, and `call PORT HOST...` prints each host's answer."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor

import grpc

mode, port, *hosts = sys.argv[1:]
if mode == "serve":
    method = grpc.unary_unary_rpc_method_handler(lambda request, context: os.environ["APPSWITCH_APP"].encode())
    server = grpc.server(ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("Copy", {"Name": method})])
    server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    server.wait_for_termination()
for host in hosts:
    options = [("grpc.default_authority", f"{host}:{port}"), ("grpc.enable_http_proxy", 0)]
    with grpc.insecure_channel(f"127.0.0.1:{port}", options) as channel:
        try:
            print(channel.unary_unary("/Copy/Name")(bytes(200_000)).decode())
        except grpc.RpcError as error:
            print(error.code().name, error.details())
