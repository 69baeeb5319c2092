#!/bin/sh
# oras-go v2.7.1: Seek on a blob does not check which range the server has sent.
#
# A 206 response names its range in Content-Range, and RFC 9110 (section 15.3.7) requires the client to inspect that header. Seek checks
# only the status. If a cache answers with a larger range, the next Read returns bytes from the wrong offset, without an error.
#
# muster resumes downloads with its own code instead. Output seen:
#   after Seek(5): "23456789", expected "56789"
#
# Exit status 1: the behaviour has changed.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cat >go.mod <<'END'
module finding

go 1.26.0

require oras.land/oras-go/v2 v2.7.1
END
cat >main.go <<'END'
// Prints a blob from offset 5. The server answers each range request from offset 2.
package main

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"time"

	"oras.land/oras-go/v2/content"
	"oras.land/oras-go/v2/registry/remote"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func main() {
	const blob = "0123456789"
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Range") != "" {
			r.Header.Set("Range", "bytes=2-")
		}
		http.ServeContent(w, r, "", time.Time{}, strings.NewReader(blob))
	}))
	repo := must(remote.NewRepository(server.Listener.Addr().String() + "/app"))
	repo.PlainHTTP = true
	body := must(repo.Fetch(context.Background(), content.NewDescriptorFromBytes("", []byte(blob))))
	must(body.(io.Seeker).Seek(5, io.SeekStart))
	must(io.Copy(os.Stdout, body))
}
END
GOFLAGS="${GOFLAGS:-} -mod=mod" go build -o seek .

got=$(./seek) || got=error
echo "after Seek(5): \"$got\", expected \"56789\""
[ "$got" = 23456789 ] || { echo "this has changed"; exit 1; }
