"""Serves a page that a pool of processes has computed. The pool needs a writable /dev/shm."""
import getpass
import http.server
import multiprocessing
import pathlib

with multiprocessing.Pool(2) as pool:
    total = sum(pool.map(abs, range(10)))
pathlib.Path("index.html").write_text(f"{getpass.getuser()} computed {total}\n")
http.server.ThreadingHTTPServer(("", 8080), http.server.SimpleHTTPRequestHandler).serve_forever()
