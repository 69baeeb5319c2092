package image

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/image/imagetest"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func layerDigest(img v1.Image, i int) string { return must(img.Manifest()).Layers[i].Digest.String() }

func forOtherCPU(img v1.Image) v1.Image {
	config := must(img.ConfigFile()).DeepCopy()
	config.Architecture = "mips"
	return must(mutate.ConfigFile(img, config))
}

func onPlatform(platform string, img v1.Image) mutate.IndexAddendum {
	return mutate.IndexAddendum{Add: img, Descriptor: v1.Descriptor{Platform: must(v1.ParsePlatform(platform))}}
}

func indexOf(entries ...mutate.IndexAddendum) v1.ImageIndex {
	return mutate.AppendManifests(empty.Index, entries...)
}

// answer makes the registry respond with the given body to every request whose path has the given
// suffix.
func answer(reg *imagetest.Registry, suffix string, body []byte) {
	reg.SetHook(func(w http.ResponseWriter, r *http.Request) bool {
		if !strings.HasSuffix(r.URL.Path, suffix) {
			return false
		}
		w.Write(body)
		return true
	})
}

// mislabelled is a layer that reports the content digest (diff ID) of another layer.
type mislabelled struct {
	v1.Layer
	other v1.Layer
}

func (l mislabelled) DiffID() (v1.Hash, error) { return l.other.DiffID() }

func TestPullFetchesOnlyWhatChanged(t *testing.T) {
	s, reg := newStore(t), imagetest.NewRegistry(t)
	ref := reg.Push(t, "app:latest", imageOf(t, "base", "old"))
	old := pullImage(t, s, ref)
	gets := reg.Requests("GET")
	<-s.Changes()
	pullImage(t, s, ref)
	equal(t, "GET requests after a second pull", reg.Requests("GET"), gets)
	equal(t, "change signals", len(s.Changes()), 0)

	next := imageOf(t, "base", "new")
	reg.Push(t, "app:latest", next)
	var reports []container.PullProgress
	img := must(s.Pull(t.Context(), ref, nil, func(p container.PullProgress) { reports = append(reports, p) }))
	size := must(next.Manifest()).Layers[1].Size
	equal(t, "last progress", reports[len(reports)-1], container.PullProgress{Bytes: size, TotalBytes: size, Layers: 1, TotalLayers: 1})
	equal(t, "downloads of the base", reg.Requests(layerDigest(next, 0)), 1)
	equal(t, "content", treeOf(t, s, img.ID)["f"], "644 new")
	equal(t, "tags of the old image", must(s.Find(t.Context(), old.Digests[0], nil)).Tags, nil)
}

func TestPullChoosesTheNodesPlatform(t *testing.T) {
	s, reg := newStore(t), imagetest.NewRegistry(t)
	right := imageOf(t, "right")
	wrong := imageOf(t, "wrong")
	here := "linux/" + runtime.GOARCH
	attestation := mutate.IndexAddendum{Add: wrong}
	attestation.Annotations = map[string]string{"vnd.docker.reference.type": "attestation-manifest"}
	for name, index := range map[string]v1.ImageIndex{
		"platforms":  indexOf(onPlatform("linux/mips", wrong), onPlatform("windows/"+runtime.GOARCH, wrong), onPlatform(here, right)),
		"variants":   indexOf(onPlatform(here+"/v9", wrong), onPlatform(here, right)),
		"attested":   indexOf(attestation, onPlatform("unknown/unknown", wrong), mutate.IndexAddendum{Add: right}),
		"unlabelled": indexOf(mutate.IndexAddendum{Add: forOtherCPU(wrong)}, mutate.IndexAddendum{Add: right}),
		"nested":     indexOf(mutate.IndexAddendum{Add: indexOf(onPlatform(here, right))}),
	} {
		img := pullImage(t, s, reg.Push(t, "app:"+name, index))
		equal(t, name+": ID", img.ID, must(right.ConfigName()).String())
		equal(t, name+": digest", img.Digests[0], reg.Host+"/app@"+must(index.Digest()).String())
	}
}

func TestInvalidImagesAreRefusedAndLeaveNothing(t *testing.T) {
	testenv.Slow(t, "moves too many bytes for the race detector")
	s, reg := newStore(t), imagetest.NewRegistry(t)
	good := imagetest.Layer(t, file{Name: "f"})
	with := func(layers ...v1.Layer) v1.Image {
		return imagetest.Image(t, imagetest.Config{}, append([]v1.Layer{good}, layers...)...)
	}
	for want, img := range map[string]remote.Taggable{
		`the image is for "linux/mips"`: forOtherCPU(with()),
		`the index has "linux/mips"`:    indexOf(onPlatform("linux/mips", with()), onPlatform("unknown/unknown", with())),
		"not a container image":         mutate.ConfigMediaType(with(), "application/vnd.cncf.helm.config.v1+json"),
		"larger than 4 MiB":             imagetest.Image(t, imagetest.Config{User: strings.Repeat("x", 4<<20)}),
		"the limit is 500":              with(slices.Repeat([]v1.Layer{good}, 500)...),
		"layer 2: the media type":       with(static.NewLayer([]byte("x"), types.OCILayer+"+encrypted")),
		"layer 2 of 2: read tar":        with(static.NewLayer([]byte("text"), types.OCILayer)),
		"layer 2 of 2: digest mismatch": with(mislabelled{imagetest.Layer(t), good}),
		"whiteout names no file":        with(imagetest.Layer(t, file{Name: ".wh."})),
		"too many levels of symbolic":   with(imagetest.Layer(t, file{Name: "a -> a"}, file{Name: "a/x"})),
		"/etc/group is larger than":     with(imagetest.Layer(t, file{Name: "etc/group", Content: strings.Repeat("x", 1<<20+1)})),
	} {
		_, err := s.Pull(t.Context(), reg.Push(t, "app:1", img), nil, nil)
		wantError(t, err, want)
		wantEmpty(t, s)
	}
}

func TestEveryDigestIsVerified(t *testing.T) {
	s := newStore(t)
	reg := imagetest.NewRegistry(t)
	img := imageOf(t, "base", "top")
	reg.Push(t, "app:1", img)
	layer := must(io.ReadAll(must(must(img.Layers())[1].Compressed())))
	layer[4]++ // change the time in the gzip header: this changes the blob's digest, but not the uncompressed content
	for digest, body := range map[string][]byte{
		must(img.Digest()).String():     append(must(img.RawManifest()), ' '),
		must(img.ConfigName()).String(): append(must(img.RawConfigFile()), ' '),
		layerDigest(img, 1):             layer,
	} {
		answer(reg, digest, body)
		_, err := s.Pull(t.Context(), reg.Host+"/app@"+must(img.Digest()).String(), nil, nil)
		wantError(t, err, "digest mismatch")
		wantEmpty(t, s)
	}
}

func TestPrivateImageNeedsAnAcceptedSecret(t *testing.T) {
	s, reg := newStore(t), imagetest.NewRegistry(t)
	ref := reg.Push(t, "app:1", imageOf(t, "private"))
	secret, other := reg.RequirePassword("ann", "one"), imagetest.DockerConfig(reg.Host, "ann", "two")
	img := pullImage(t, s, ref, other, secret)
	s = must(New(s.cfg))
	for _, name := range []string{ref, img.Digests[0]} {
		must(s.Find(t.Context(), name, []container.DockerConfig{secret}))
		for _, auth := range [][]container.DockerConfig{nil, {other}} {
			_, err := s.Find(t.Context(), name, auth)
			wantIs(t, err, container.ErrNotFound)
			_, err = s.Pull(t.Context(), name, auth, nil)
			wantError(t, err, "unauthorized")
		}
	}

	pullImage(t, s, reg.Push(t, "sibling:1", imageOf(t, "private", "more")), secret)
	reg.RequirePassword("ann", "two")
	pullImage(t, s, ref, other)
	must(s.Find(t.Context(), ref, []container.DockerConfig{other}))
	equal(t, "downloads for the same secret or repository", reg.Requests(layerDigest(imageOf(t, "private"), 0)), 1)
}

func TestPrivateLayerIsSharedOnlyAfterProof(t *testing.T) {
	s := newStore(t)
	private := imagetest.NewRegistry(t)
	public := imagetest.NewRegistry(t)
	source := imageOf(t, "private")
	img := pullImage(t, s, private.Push(t, "app:1", source), private.RequirePassword("ann", "one"))
	files := len(must(os.ReadDir(s.layersDir)))

	claim := imagetest.Image(t, imagetest.Config{}, mislabelled{imagetest.Layer(t), must(source.Layers())[0]})
	_, err := s.Pull(t.Context(), public.Push(t, "claim:1", claim), nil, nil)
	wantError(t, err, "digest mismatch")
	_, err = s.Import(t.Context(), bytes.NewReader(imagetest.Archive(t, "claim:1", claim)))
	wantError(t, err, "digest mismatch")
	copied := public.Push(t, "copy:1", source)
	answer(public, layerDigest(source, 0), nil)
	_, err = s.Pull(t.Context(), copied, nil, nil)
	wantError(t, err, "size mismatch")

	public.SetHook(nil)
	equal(t, "ID of a true copy", pullImage(t, s, copied).ID, img.ID)
	equal(t, "content", treeOf(t, s, img.ID)["f"], "644 private")
	equal(t, "files in the store", len(must(os.ReadDir(s.layersDir))), files)
}

// startPull starts a pull in the background and waits until its downloads have begun. The channel
// receives the pull's result.
func startPull(ctx context.Context, s *Store, ref string) <-chan error {
	result, started := make(chan error, 1), make(chan struct{})
	signal := sync.OnceFunc(func() { close(started) })
	go func() {
		defer signal()
		_, err := s.Pull(ctx, ref, nil, func(container.PullProgress) { signal() })
		result <- err
	}()
	<-started
	return result
}

// delay blocks the registry requests whose path has the given suffix. The returned function lets
// them continue to the handler.
func delay(reg *imagetest.Registry, suffix string, handler http.Handler) (resume func()) {
	gate := make(chan struct{})
	reg.SetHook(func(w http.ResponseWriter, r *http.Request) bool {
		if !strings.HasSuffix(r.URL.Path, suffix) {
			return false
		}
		select {
		case <-gate:
			handler.ServeHTTP(w, r)
		case <-r.Context().Done():
		}
		return true
	})
	return func() { close(gate) }
}

func TestSharedDownloadOutlivesThePullThatStartedIt(t *testing.T) {
	s := newStore(t)
	reg := imagetest.NewRegistry(t)
	img := imageOf(t, "base", "1", "2", "3", "4")
	refs := []string{reg.Push(t, "one:1", img), reg.Push(t, "two:1", imageOf(t, "base", "other"))}
	resume := delay(reg, layerDigest(img, 0), reg.Backend)
	ctx, cancel := context.WithCancel(t.Context())
	first := startPull(ctx, s, refs[0])
	var others []<-chan error
	for _, ref := range slices.Repeat(refs, 4) {
		others = append(others, startPull(t.Context(), s, ref))
	}
	cancel()
	wantIs(t, <-first, context.Canceled)
	resume()
	for _, result := range others {
		check(t, <-result)
	}
	for i := range 5 {
		equal(t, "downloads of a layer", reg.Requests(layerDigest(img, i)), 1)
	}
	for _, ref := range refs {
		check(t, s.Remove(t.Context(), ref))
	}
	wantEmpty(t, s)
}

func TestFailureOfAnotherRepositoryDoesNotFailAPull(t *testing.T) {
	s := newStore(t)
	reg := imagetest.NewRegistry(t)
	img := imageOf(t, "base")
	resume := delay(reg, "/broken/blobs/"+layerDigest(img, 0), http.NotFoundHandler())
	broken := startPull(t.Context(), s, reg.Push(t, "broken:1", img))
	good := startPull(t.Context(), s, reg.Push(t, "good:1", img))
	resume()
	wantError(t, <-broken, "not found")
	check(t, <-good)
}

func TestCancelledPullLeavesNothing(t *testing.T) {
	s := newStore(t)
	reg := imagetest.NewRegistry(t)
	img := imageOf(t, "1", "2", "3")
	delay(reg, layerDigest(img, 1), nil)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	_, err := s.Pull(ctx, reg.Push(t, "app:1", img), nil, func(p container.PullProgress) {
		if p.Layers == 1 {
			cancel()
		}
	})
	wantIs(t, err, context.Canceled)
	wantEmpty(t, s)
}
