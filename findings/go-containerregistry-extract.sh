#!/bin/sh
# go-containerregistry v0.22.1: mutate.Extract, which "crane export" uses, loses files of valid images.
#
# 1. A layer has the whiteout .wh.a and a new file a. In the OCI image specification (layer.md, "Whiteouts") a whiteout applies only to
#    lower layers, so the new file remains. Extract drops it.
# 2. a and b are hard links, and a later layer removes a. b should keep its content. Extract loses it.
#
# muster applies the layers one by one to a file system instead. Output seen:
#   whiteout and new file: files [other], expected [a other]
#   one hard link removed: files [other], expected [b other]
#
# Exit status 1: the behaviour has changed.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cat >go.mod <<'END'
module finding

go 1.26

require github.com/google/go-containerregistry v0.22.1
END
cat >main.go <<'END'
// Writes the flattened image of the layers in its arguments.
package main

import (
	"io"
	"os"

	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func main() {
	image := empty.Image
	for _, path := range os.Args[1:] {
		image = must(mutate.AppendLayers(image, must(tarball.LayerFromFile(path))))
	}
	must(io.Copy(os.Stdout, mutate.Extract(image)))
}
END
GOFLAGS="${GOFLAGS:-} -mod=mod" go build -o extract .

echo content >a
ln a b
touch .wh.a other
tar -cf file.tar other a
tar -cf replace.tar .wh.a a
tar -cf links.tar other a b
tar -cf remove.tar .wh.a

# check TITLE WANT LAYER... lists the regular files of the flattened image.
check() {
	title=$1 want=$2
	shift 2
	./extract "$@" >flat.tar
	got=$(tar -tvf flat.tar | awk '/^-/ { print $6 }' | sort | xargs)
	echo "$title: files [$got], expected [$want]"
	[ "$got" = other ] || { echo "this has changed"; exit 1; }
}
check "whiteout and new file" "a other" file.tar replace.tar
check "one hard link removed" "b other" links.tar remove.tar
