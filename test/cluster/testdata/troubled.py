# A server that fails on request. Its arguments are a marker, and optionally the address of a
# dependency. SIGUSR1 makes it fill its memory, and SIGUSR2 makes it crash.
import os, signal, socket, sys

signal.signal(signal.SIGUSR1, lambda *_: b"x" * (256 << 20))
signal.signal(signal.SIGUSR2, lambda *_: os._exit(7))
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))


def health():
    try:
        for dependency in sys.argv[2:]:
            socket.create_connection((dependency, 8080), 1).close()
    except OSError as e:
        return '503 Unavailable', '{"db":"%s"}' % e.strerror
    return '200 OK', 'ok'


server = socket.create_server(("", 8080))
while True:
    try:
        with server.accept()[0] as client:
            if client.recv(4096):
                status, body = health()
                client.sendall(f"HTTP/1.1 {status}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
    except OSError:
        pass
