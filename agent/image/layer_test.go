package image

import (
	"archive/tar"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/klauspost/compress/zstd"

	"github.com/musterhq/muster/agent/image/imagetest"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func zstdOf(data []byte) []byte { return must(zstd.NewWriter(nil)).EncodeAll(data, nil) }

// The expected files follow layer.md of the OCI image specification. For other cases, they record
// muster's own choice.
func TestUnusualLayersGiveTheSpecifiedFiles(t *testing.T) {
	testenv.Slow(t, "moves too many bytes for the race detector")
	t.Parallel()
	const gone = ""
	layer := func(files ...file) []v1.Layer { return []v1.Layer{imagetest.Layer(t, files...)} }
	names := func(names ...string) []v1.Layer {
		var files []file
		for _, name := range names {
			files = append(files, file{Name: name})
		}
		return layer(files...)
	}
	plain := func(data []byte) []v1.Layer { return []v1.Layer{static.NewLayer(data, types.OCIUncompressedLayer)} }
	xattr := func(key, value string) map[string]string { return map[string]string{key: value} }
	base := layer(file{Name: "tmp/", Mode: 0o1777}, file{Name: "data/", Mode: 0o2770, UID: 1000}, file{Name: "data/old"},
		file{Name: "a", Content: "linked"}, file{Name: "b => a"}, file{Name: "usr/lib/libc"}, file{Name: "lib -> usr/lib"},
		file{Name: "usr/.wh.lowest"})
	baseTree := tree{
		".": "dir 755", "tmp": "dir 1777", "data": "dir 2770 uid=1000", "data/old": "644", "a": "644 linked", "b": "644 linked",
		"usr": "dir 755", "usr/lib": "dir 755", "usr/lib/libc": "644", "lib": "-> usr/lib",
	}
	x := imagetest.Tar(t, file{Name: "x"})
	zstdLayer := must(tarball.LayerFromOpener(plain(zstdOf(x))[0].Compressed, tarball.WithMediaType(types.OCILayerZStd)))
	netRaw := "\x01\x00\x00\x02\x00\x20" + strings.Repeat("\x00", 14)
	long := strings.Repeat("ü", 120)

	s, reg := newStore(t), imagetest.NewRegistry(t)
	for name, c := range map[string]struct {
		layers []v1.Layer
		want   tree // the differences from baseTree
	}{
		"whiteout in the lowest layer": {},
		"zstd":                         {[]v1.Layer{zstdLayer}, tree{"x": "644"}},
		"uncompressed with padding":    {plain(slices.Concat(x, make([]byte, 9000))), tree{"x": "644"}},
		"no end marker":                {plain(x[:512]), tree{"x": "644"}},
		"empty layer":                  {names(), nil},
		"empty layer twice":            {slices.Concat(names(), names("x"), names()), tree{"x": "644"}},
		"same layer twice":             {slices.Concat(names("x"), names(".wh.x"), names("x")), tree{"x": "644"}},

		"directory becomes file": {names("data"), tree{"data": "644", "data/old": gone}},
		"file becomes directory": {names("a/", "a/x"), tree{"a": "dir 755", "a/x": "644"}},
		"link becomes directory": {names("lib/", "lib/x"), tree{"lib": "dir 755", "lib/x": "644"}},
		"link becomes file":      {names("lib"), tree{"lib": "644"}},
		"directory becomes link": {names("data/x", "data -> tmp", "data/y"), tree{"data": "-> tmp", "data/old": gone, "tmp/y": "644"}},
		"unlisted parents":       {names("tmp/x", "data/x", "d/x"), tree{"tmp/x": "644", "data/x": "644", "d": "dir 755", "d/x": "644"}},
		"parent is a link":       {names("lib/x"), tree{"usr/lib/x": "644"}},
		"parent link dangles":    {names("usr/l -> /tmp/d", "usr/l/x"), tree{"usr/l": "-> /tmp/d", "tmp/d": "dir 755", "tmp/d/x": "644"}},
		"names are not clean":    {names("../tmp/up", "/abs", "./dot"), tree{"tmp/up": "644", "abs": "644", "dot": "644"}},
		"long name":              {names(long), tree{long: "644"}},

		"hard link to a lower file": {names("c => a"), tree{"c": "644 linked"}},
		"hard link to a device":     {layer(file{Name: "x", Type: tar.TypeBlock}, file{Name: "y => x"}), nil},
		"hard link to itself":       {names("x", "x => x"), tree{"x": "644"}},
		"one hard link is removed":  {names(".wh.a"), tree{"a": gone}},
		"one hard link is replaced": {names("a"), tree{"a": "644"}},

		"whiteout of a directory":    {names(".wh.data"), tree{"data": gone, "data/old": gone}},
		"whiteout of a link":         {names(".wh.lib"), tree{"lib": gone}},
		"whiteout behind a link":     {names("lib/.wh.libc"), tree{"usr/lib/libc": gone}},
		"whiteout behind a new link": {names("tmp -> data", "tmp/.wh.old"), tree{"tmp": "-> data"}},
		"whiteout before file":       {names(".wh.a", "a"), tree{"a": "644"}},
		"file before whiteout":       {names("a", ".wh.a"), tree{"a": "644"}},
		"whiteout before directory":  {names(".wh.data", "data/"), tree{"data": "dir 755", "data/old": gone}},
		"whiteout of nothing":        {names(".wh.x", "d/.wh.x", "a/.wh.x"), tree{"d": "dir 755"}},

		"opaque first": {names("data/", "data/.wh..wh..opq", "data/x"), tree{"data": "dir 755", "data/old": gone, "data/x": "644"}},
		"opaque last":  {names("usr/lib/x", "usr/.wh..wh..opq"), tree{"usr/lib/libc": gone, "usr/lib/x": "644"}},
		"opaque alone": {names("data/.wh..wh..opq"), tree{"data/old": gone}},

		"set-user-ID":      {layer(file{Name: "x", Mode: 0o4755, UID: 1000}), tree{"x": "4755 uid=1000"}},
		"capability":       {layer(file{Name: "x", Xattrs: xattr("security.capability", netRaw)}), tree{"x": "644 security.capability"}},
		"user attribute":   {layer(file{Name: "x", Xattrs: xattr("user.note", "1")}), tree{"x": "644 user.note"}},
		"user.overlay":     {layer(file{Name: "usr/", Xattrs: xattr("user.overlay.opaque", "y")}), nil},
		"trusted.overlay":  {layer(file{Name: "usr/", Xattrs: xattr("trusted.overlay.opaque", "y")}), nil},
		"devices":          {layer(file{Name: "a", Type: tar.TypeChar}, file{Name: "x", Type: tar.TypeBlock}), tree{"a": gone}},
		"passwd is a pipe": {layer(file{Name: "etc/passwd", Type: tar.TypeFifo}), tree{"etc": "dir 755", "etc/passwd": "fifo 644"}},
		"mode of the root": {slices.Concat(layer(file{Name: "./", Mode: 0o555}), names("x")), tree{".": "dir 555", "x": "644"}},
		"locked directories": {
			slices.Concat(layer(file{Name: "d/", Mode: syscall.S_IFDIR}, file{Name: "d/e/", Mode: 0o555}, file{Name: "d/e/x"}),
				names("d/e/y")),
			tree{"d": "dir 0", "d/e": "dir 555", "d/e/x": "644", "d/e/y": "644"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			want := maps.Clone(baseTree)
			maps.Copy(want, c.want)
			for path, text := range want {
				if text == gone {
					delete(want, path)
				} else if os.Geteuid() != 0 {
					want[path] = strings.TrimSuffix(text, " uid=1000")
				}
			}
			ref := reg.Push(t, "app:1", imagetest.Image(t, imagetest.Config{}, slices.Concat(base, c.layers)...))
			equal(t, "files", treeOf(t, s, pullImage(t, s, ref).ID), want)
		})
	}
	for _, img := range must(s.List(t.Context())) {
		check(t, s.Remove(t.Context(), img.ID))
	}
	wantEmpty(t, s)
}

func TestNonRootUserGetsTheSameFiles(t *testing.T) {
	testenv.Slow(t, "moves too many bytes for the race detector")
	if os.Geteuid() != 0 {
		t.Skip("all tests run as an ordinary user already")
	}
	t.Parallel()
	rerun(t, "TestUnusualLayersGiveTheSpecifiedFiles", &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}})
}

func TestLinkInLayerStaysInsideTheImage(t *testing.T) {
	s := newStore(t)
	reg := imagetest.NewRegistry(t)
	outside := t.TempDir()
	layer := imagetest.Layer(t, file{Name: "out -> " + outside}, file{Name: "out/x"})
	img := pullImage(t, s, reg.Push(t, "app:1", imagetest.Image(t, imagetest.Config{}, layer)))
	equal(t, "file in the image", treeOf(t, s, img.ID)[outside[1:]+"/x"], "644")
	equal(t, "files on the node", len(must(os.ReadDir(outside))), 0)
}

func TestTimesAndHardLinksAreKept(t *testing.T) {
	s, reg := newStore(t), imagetest.NewRegistry(t)
	layer := imagetest.Layer(t, file{Name: "d/"}, file{Name: "d/a"}, file{Name: "d/b => d/a"}, file{Name: "d/c -> a"})
	img := pullImage(t, s, reg.Push(t, "app:1", imagetest.Image(t, imagetest.Config{}, layer)))
	stat := func(name string) os.FileInfo {
		return must(os.Lstat(s.path(s.index.Images[img.ID].Layers[0].Name + name)))
	}
	for _, name := range []string{"/d", "/d/a", "/d/c"} {
		equal(t, "time of "+name, stat(name).ModTime().Unix(), 1e9)
	}
	equal(t, "same file", os.SameFile(stat("/d/a"), stat("/d/b")), true)
}

func TestDockerImagesWithNoOrManyLayersMount(t *testing.T) {
	testenv.Slow(t, "moves too many bytes for the race detector")
	t.Parallel()
	s, reg := newStore(t), imagetest.NewRegistry(t)
	for _, n := range []int{0, 141} {
		want := tree{".": "dir 755"}
		var layers []v1.Layer
		for i := range n {
			layers = append(layers, static.NewLayer(imagetest.Tar(t, file{Name: fmt.Sprint(i)}), types.DockerUncompressedLayer))
			want[fmt.Sprint(i)] = "644"
		}
		img := pullImage(t, s, reg.Push(t, "app:1", must(mutate.AppendLayers(empty.Image, layers...))))
		equal(t, "files", treeOf(t, s, img.ID), want)
	}
}

func TestOwnersAbove65535AreReported(t *testing.T) {
	testenv.Slow(t, "unpacks and searches several images")
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "only a root agent keeps the owners of an image")
	}
	t.Parallel()
	s, reg := newStore(t), imagetest.NewRegistry(t)
	for name, c := range map[string]struct {
		lower, upper file
		want         string
	}{
		"directory": {file{Name: "app/", UID: 197609, GID: 197121}, file{Name: "f"}, `"/app" belongs to 197609:197121`},
		"group":     {file{Name: "f"}, file{Name: "a/b", GID: 65536}, `"/a/b" belongs to 0:65536`},
		"user":      {file{Name: "f"}, file{Name: "l -> f", UID: 65536}, `"/l" belongs to 65536:0`},
		"corrected": {file{Name: "app/", UID: 70000}, file{Name: "app/", UID: 65535, GID: 65535}, ""},
		"deleted":   {file{Name: "f", UID: 70000}, file{Name: ".wh.f"}, ""},
	} {
		ref := reg.Push(t, name+":1", imagetest.Image(t, imagetest.Config{}, imagetest.Layer(t, c.lower), imagetest.Layer(t, c.upper)))
		img := pullImage(t, s, ref)
		equal(t, name, img.HighOwner, c.want)
		s.index.Images[img.ID].HighOwner = nil
		equal(t, name+", stored by an earlier build", must(s.Find(t.Context(), ref, nil)).HighOwner, c.want)
	}
}
