// Package snapshot reads and writes snapshot files, which contain the whole store at one revision.
// It treats values as opaque bytes. [Scheduler] saves snapshots periodically and deletes old ones.
// Package restore creates a data directory from a snapshot.
//
// A file consists of the 16 bytes "muster snapshot\n", the format version (4 bytes, big endian), a
// gzip stream of frames, and the SHA-256 of everything before it. A frame is a varint length
// followed by that many bytes. The frames are a JSON header, the records in key order, an empty
// frame and a JSON footer.
package snapshot

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/version"
)

// Format is the version of the file format that this build reads and writes. The version also
// applies to the encoding of the records.
const Format = 2

const (
	magic = "muster snapshot\n"
	// maxFrame limits the size of one length-prefixed part of the file, such as a record. A
	// record's value is at most 1 MiB.
	maxFrame = 2 << 20
	// maxKey limits the length of a key in bytes.
	maxKey = 4 << 10
	// preambleSize is the size of the magic string and the format version.
	preambleSize = len(magic) + 4
)

// Errors returned by Read, wrapped with details.
var (
	// ErrNotSnapshot means that the file has a different format.
	ErrNotSnapshot = errors.New("not a muster snapshot")
	// ErrDamaged means that the file was truncated or modified.
	ErrDamaged = errors.New("damaged: it was truncated or modified")
)

// Header describes the origin of a snapshot.
type Header struct {
	// Muster is the version of muster that wrote the snapshot.
	Muster string `json:"muster"`
	// Cluster is the cluster ID.
	Cluster string `json:"cluster"`
	// Generation is the cluster's generation. It starts at 1 and increases with each restore.
	Generation int64 `json:"generation"`
	// Revision is the store revision at which all records were read.
	Revision int64 `json:"revision"`
	// Time is when the snapshot was taken, by the coordinator's clock.
	Time time.Time `json:"time"`
	// LeaseTTL is the coordinator's --lease-ttl.
	LeaseTTL time.Duration `json:"lease_ttl_ns"`
}

// Record is one raw record of the store. Its value is still encoded, and Secrets are still
// encrypted.
type Record struct {
	// Key is relative to the store's root, such as "pods/default/web".
	Key   string
	Value []byte
	// Revision is the revision of the last write.
	Revision int64
	// Created is the revision at which the key was created.
	Created int64
	// Version is the number of writes to the key since it was created.
	Version int64
}

// Family returns the first element of the key, such as "pods".
func (r *Record) Family() string {
	family, _, _ := strings.Cut(r.Key, "/")
	return family
}

// Summary describes the contents of a snapshot file.
type Summary struct {
	Format int
	Header
	// Records is the number of records.
	Records int64
	// Bytes is the total size of the records' values.
	Bytes int64
	// Families counts the records by the first element of their key, such as "pods".
	Families map[string]int64
	// SHA256 is the file's checksum.
	SHA256 [sha256.Size]byte
}

type footer struct {
	Records int64 `json:"records"`
	Bytes   int64 `json:"bytes"`
}

// Writer writes a snapshot. The output is valid only after Close.
type Writer struct {
	out   io.Writer
	sum   hash.Hash
	zip   *gzip.Writer
	buf   []byte
	head  Header
	count footer
	last  string
}

// NewWriter returns a Writer for the stream out. It immediately writes the magic string, the format
// version and the header.
func NewWriter(out io.Writer, h Header) (*Writer, error) {
	w := &Writer{out: out, sum: sha256.New(), head: h}
	both := io.MultiWriter(out, w.sum)
	if _, err := both.Write(binary.BigEndian.AppendUint32([]byte(magic), Format)); err != nil {
		return nil, err
	}
	w.zip = gzip.NewWriter(both)
	return w, w.json(h)
}

func (w *Writer) json(v any) error {
	text, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return w.frame(text)
}

func (w *Writer) frame(data []byte) error {
	if len(data) > maxFrame {
		return fmt.Errorf("%d bytes in one record, at most %d", len(data), maxFrame)
	}
	if _, err := w.zip.Write(binary.AppendUvarint(nil, uint64(len(data)))); err != nil {
		return err
	}
	_, err := w.zip.Write(data)
	return err
}

// Add writes a record. Records must be added in key order.
func (w *Writer) Add(r Record) error {
	if err := check(&r, w.last, w.head.Revision); err != nil {
		return err
	}
	w.last = r.Key
	w.buf = appendRecord(w.buf[:0], &r)
	w.count.Records++
	w.count.Bytes += int64(len(r.Value))
	return w.frame(w.buf)
}

// check validates a record's key and revisions. The key must sort after "last", which is the key of
// the previous record.
func check(r *Record, last string, revision int64) error {
	switch {
	case r.Key == "" || len(r.Key) > maxKey || r.Key <= last:
		return fmt.Errorf("record %.80q is out of order", r.Key)
	case r.Created < 1 || r.Revision < r.Created || r.Revision > revision || r.Version < 1:
		return fmt.Errorf("record %s has invalid revisions: modified at %d, created at %d, snapshot at %d", r.Key, r.Revision,
			r.Created, revision)
	}
	return nil
}

func appendRecord(b []byte, r *Record) []byte {
	b = binary.AppendUvarint(b, uint64(len(r.Key)))
	b = append(b, r.Key...)
	for _, n := range []int64{r.Revision, r.Created, r.Version} {
		b = binary.AppendUvarint(b, uint64(n))
	}
	return append(b, r.Value...)
}

func parseRecord(b []byte) (r Record, err error) {
	broken := errors.New("malformed record")
	n, used := binary.Uvarint(b)
	if used <= 0 || n > maxKey || n > uint64(len(b)-used) {
		return r, broken
	}
	r.Key = string(b[used : used+int(n)])
	b = b[used+int(n):]
	for _, to := range []*int64{&r.Revision, &r.Created, &r.Version} {
		n, used := binary.Uvarint(b)
		if used <= 0 {
			return r, broken
		}
		*to = int64(n)
		b = b[used:]
	}
	r.Value = b
	return r, nil
}

// Close writes the footer and the checksum. It does not close the underlying writer.
func (w *Writer) Close() error {
	if err := w.frame(nil); err != nil {
		return err
	}
	if err := w.json(w.count); err != nil {
		return err
	}
	if err := w.zip.Close(); err != nil {
		return err
	}
	_, err := w.out.Write(w.sum.Sum(nil))
	return err
}

// Read verifies the checksum of a file and then passes each record to the callback, which may be
// nil. A record is valid only until the callback returns. For an invalid file, Read returns
// ErrNotSnapshot, ErrDamaged or version.ErrFormat.
func Read(path string, each func(Record) error) (*Summary, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%s: %w: not a regular file", path, ErrNotSnapshot)
	}
	s, err := read(f, info.Size(), each)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return s, nil
}

func read(f io.ReaderAt, size int64, each func(Record) error) (*Summary, error) {
	head := make([]byte, preambleSize)
	n, err := f.ReadAt(head, 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	if n == 0 {
		return nil, fmt.Errorf("%w: it is empty", ErrNotSnapshot)
	}
	if text := head[:min(n, len(magic))]; !bytes.HasPrefix([]byte(magic), text) {
		// The file does not begin with the magic string. It may be another kind of file or a
		// damaged snapshot, so return both errors.
		return nil, fmt.Errorf("%w, or %w", ErrNotSnapshot, ErrDamaged)
	}
	body := size - sha256.Size
	if body <= int64(preambleSize) {
		return nil, fmt.Errorf("%w: %d bytes are too few", ErrDamaged, size)
	}
	sum := sha256.New()
	if _, err := io.Copy(sum, io.NewSectionReader(f, 0, body)); err != nil {
		return nil, err
	}
	s := &Summary{Families: map[string]int64{}}
	if _, err := f.ReadAt(s.SHA256[:], body); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	if !bytes.Equal(sum.Sum(nil), s.SHA256[:]) {
		return nil, fmt.Errorf("%w: checksum mismatch", ErrDamaged)
	}
	format := binary.BigEndian.Uint32(head[len(magic):])
	if err := version.CheckFormat("the snapshot", int(format), Format); err != nil {
		return nil, err
	}
	s.Format = Format
	if err := s.frames(io.NewSectionReader(f, int64(preambleSize), body-int64(preambleSize)), each); err != nil {
		return nil, err
	}
	return s, nil
}

// frames decompresses and validates the file's header, records and footer, and fills in the
// summary.
func (s *Summary) frames(section io.Reader, each func(Record) error) error {
	wrong := func(err error) error { return fmt.Errorf("%w: %w", ErrDamaged, err) }
	packed := bufio.NewReader(section)
	zip, err := gzip.NewReader(packed)
	if err != nil {
		return wrong(err)
	}
	zip.Multistream(false)
	in := bufio.NewReader(zip)
	var buf []byte
	frame := func() ([]byte, error) {
		n, err := binary.ReadUvarint(in)
		if err != nil {
			return nil, wrong(err)
		}
		if n > maxFrame {
			return nil, wrong(fmt.Errorf("a record of %d bytes", n))
		}
		buf = slices.Grow(buf[:0], int(n))[:n]
		if _, err := io.ReadFull(in, buf); err != nil {
			return nil, wrong(err)
		}
		return buf, nil
	}
	text, err := frame()
	if err != nil {
		return err
	}
	if err := json.Unmarshal(text, &s.Header); err != nil {
		return wrong(err)
	}
	last := ""
	for {
		data, err := frame()
		if err != nil {
			return err
		}
		if len(data) == 0 {
			break
		}
		r, err := parseRecord(data)
		if err == nil {
			err = check(&r, last, s.Revision)
		}
		if err != nil {
			return wrong(err)
		}
		last = r.Key
		s.Records++
		s.Bytes += int64(len(r.Value))
		s.Families[r.Family()]++
		if each != nil {
			if err := each(r); err != nil {
				return err
			}
		}
	}
	if text, err = frame(); err != nil {
		return err
	}
	var end footer
	if err := json.Unmarshal(text, &end); err != nil {
		return wrong(err)
	}
	if end != (footer{s.Records, s.Bytes}) {
		return wrong(fmt.Errorf("%d records, but the footer lists %d", s.Records, end.Records))
	}
	if _, err := in.ReadByte(); !errors.Is(err, io.EOF) {
		return wrong(errors.New("unexpected data after the footer"))
	}
	if _, err := packed.ReadByte(); !errors.Is(err, io.EOF) {
		return wrong(errors.New("unexpected data after the gzip stream"))
	}
	return nil
}
