package image

import (
	"bytes"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/image/imagetest"
)

func layerBytes(img v1.Image, i int) []byte {
	return must(io.ReadAll(must(must(img.Layers())[i].Compressed())))
}

// interrupt lets a pull fail after it has received the given first part of the image's second
// layer. It returns a channel with the Range headers of the later requests for that layer, which
// succeed.
func interrupt(t *testing.T, s *Store, reg *imagetest.Registry, img v1.Image, part []byte, auth ...container.DockerConfig) <-chan string {
	digest := layerDigest(img, 1)
	blob := layerBytes(img, 1)
	ranges := make(chan string, 10)
	reg.SetHook(func(w http.ResponseWriter, r *http.Request) bool {
		switch n := reg.Requests(digest); {
		case !strings.HasSuffix(r.URL.Path, digest):
			return false
		case n == 1:
			w.Header().Set("Content-Length", strconv.Itoa(len(blob)))
			w.Write(part)
		case n == 2:
			http.NotFound(w, r)
		default:
			ranges <- r.Header.Get("Range")
			http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(blob))
		}
		return true
	})
	_, err := s.Pull(t.Context(), reg.Push(t, "app:1", img), auth, nil)
	wantError(t, err, "layer 2 of 2: not found")
	return ranges
}

func TestNextPullContinuesAnInterruptedOne(t *testing.T) {
	s := newStore(t)
	reg := imagetest.NewRegistry(t)
	img := imageOf(t, "base", "top")
	ranges := interrupt(t, s, reg, img, layerBytes(img, 1)[:20])
	s.dropKept(keepFor)
	equal(t, "content", treeOf(t, s, pullImage(t, s, reg.Host+"/app:1").ID)["f"], "644 top")
	equal(t, "downloads of the finished layer", reg.Requests(layerDigest(img, 0)), 1)
	equal(t, "range", <-ranges, "bytes=20-")
	check(t, s.Remove(t.Context(), reg.Host+"/app:1"))
	wantEmpty(t, s)
}

func TestWrongBytesOfAnInterruptedPullAreReplaced(t *testing.T) {
	s, reg := newStore(t), imagetest.NewRegistry(t)
	ranges := interrupt(t, s, reg, imageOf(t, "base", "top"), []byte("wrong"))
	pullImage(t, s, reg.Host+"/app:1")
	equal(t, "ranges", []string{<-ranges, <-ranges}, []string{"bytes=5-", ""})
}

func TestInterruptedPrivatePullIsNotContinuedByOthers(t *testing.T) {
	s := newStore(t)
	reg := imagetest.NewRegistry(t)
	img := imageOf(t, "base", "top")
	ranges := interrupt(t, s, reg, img, layerBytes(img, 1)[:20], reg.RequirePassword("ann", "one"))
	pullImage(t, s, reg.Push(t, "other:1", img), reg.RequirePassword("bob", "two"))
	equal(t, "downloads of the finished layer", reg.Requests(layerDigest(img, 0)), 2)
	equal(t, "range", <-ranges, "")
}

func TestGarbageCollectionDeletesTheWorkOfInterruptedPulls(t *testing.T) {
	s, reg := newStore(t), imagetest.NewRegistry(t)
	interrupt(t, s, reg, imageOf(t, "base", "top"), []byte("part"))
	s.collect(0)
	wantEmpty(t, s)
}

func TestWrongSizeIsReportedAsSuch(t *testing.T) {
	s := newStore(t)
	reg := imagetest.NewRegistry(t)
	img := imageOf(t, "text")
	ref, blob := reg.Push(t, "app:1", img), layerBytes(img, 0)
	for want, body := range map[string][]byte{"has 20 bytes, but": blob[:20], "has more than": append(blob, 0)} {
		answer(reg, layerDigest(img, 0), body)
		_, err := s.Pull(t.Context(), ref, nil, nil)
		wantError(t, err, "size mismatch: "+layerDigest(img, 0)+" "+want)
		wantEmpty(t, s)
	}
}
