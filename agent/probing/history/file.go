package history

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"log/slog"
	"maps"
	"os"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/model/spec"
)

// The history file has a 4 KiB header followed by a ring of blocks. When all blocks are full, the
// oldest block is overwritten.
//
// A block contains records for probe attempts, and for all strings and probe IDs that these
// attempts refer to. Each block can therefore be read alone.
//
// A block starts with its sequence number, length and checksum. After an attempt is appended, one
// atomic write updates the length and checksum. A killed process therefore loses at most one
// attempt. The checksum detects blocks that were only partly written when the machine crashed.
const (
	fileVersion = 2
	pageBytes   = 4 << 10
	blockBytes  = 256 << 10
	// blockHead is the size in bytes of a block's header, which contains its sequence number,
	// length and checksum.
	blockHead = 16
	// maxTexts limits the bytes of probe output in a block, so that enough space remains for the
	// attempt records.
	maxTexts = blockBytes / 4
	// growBytes is how much disk space is allocated at a time.
	growBytes = 4 << 20
	// MinFile and MaxFile are the limits of the file size, in bytes.
	MinFile, MaxFile = 4 << 20, 4 << 30
)

var fileMagic = [8]byte{'m', 'u', 's', 't', 'e', 'r', 'H', '\n'}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// The types and sizes of the records in the history file.
const (
	// A text record is a string with a uint16 length prefix. Each block of the file numbers its
	// text records, starting at firstText.
	recordText = 1
	// A probe record contains the pod UID, the container name and the probe kind. The UID and the
	// name are uint32 references to text records. In each block, probe records are numbered from 0.
	recordProbe   = 2
	recordAttempt = 3
	// An answer record has a uint32 reference to the answer of the next attempt. Version 0.1.0
	// stops reading a block at such a record.
	recordAnswer = 4
	answerBytes  = 1 + 4
	// attemptBytes is the size of an attempt record: type, three references (probe, instance,
	// output), start time, three durations (elapsed, CPU, lag), one byte for outcome and result,
	// and the HTTP status.
	attemptBytes = 1 + 3*4 + 8 + 3*4 + 1 + 2
	probeBytes   = 1 + 2*4 + 1
	// firstText is the number of the first text record in a block. The numbers 0 and 1 are
	// reserved: noOutput stands for an empty string, and lostOutput for an output that was dropped
	// for lack of space.
	firstText = 2
	// maxText is the maximum length of a string in the file, in bytes.
	maxText = MaxOutput
)

// errNewer means that the file was written by a newer version of muster.
var errNewer = errors.New("has a newer format")

// File stores attempts in a memory-mapped file. Its content survives a process crash; a power
// failure may lose the last seconds.
// It is safe for concurrent use.
type File struct {
	path string
	log  *slog.Logger

	mu sync.Mutex
	f  *os.File
	// data is the memory mapping of the file. It covers the maximum file size, but only the
	// allocated blocks may be accessed. It is nil after Close.
	data          []byte
	blocks        int
	allocated     int
	growFailed    bool
	current       int
	number        uint64 // sequence number of the current block
	used          int
	sum           uint32
	texts         map[string]uint32
	textsBytes    int
	probes        map[spec.ProbeID]uint32
	scratchProbe  [probeBytes]byte
	scratchAnswer [answerBytes]byte
	scratch       [attemptBytes]byte
	head          [3]byte
}

// OpenFile opens or creates a history file with the given maximum size in bytes. An existing file
// is resized if necessary, and its damaged blocks are skipped. An unusable file is renamed to
// PATH.newer or PATH.damaged and replaced with an empty one. All these cases are logged.
func OpenFile(path string, size int64, log *slog.Logger) (*File, error) {
	if size < MinFile || size > MaxFile {
		return nil, fmt.Errorf("size of the history: %d, must be %d to %d", size, MinFile, MaxFile)
	}
	blocks := int((size - pageBytes) / blockBytes)
	h, err := open(path, log)
	if err == nil && h.blocks != blocks {
		h, err = h.resize(blocks)
	}
	switch {
	case err == nil:
		return h, nil
	case errors.Is(err, os.ErrNotExist):
	case errors.Is(err, errNewer), errors.Is(err, errDamaged), errors.Is(err, errFault):
		aside := path + ".damaged"
		if errors.Is(err, errNewer) {
			aside = path + ".newer"
		}
		log.Warn("probe history file is unusable: renaming it and starting a new one", "path", path, "aside", aside, "err", err)
		if err := os.Rename(path, aside); err != nil {
			return nil, err
		}
	default:
		return nil, err
	}
	return create(path, blocks, log)
}

var (
	errDamaged = errors.New("has a damaged header")
	errFault   = errors.New("I/O error on the mapped file")
)

// catchFault calls f, a function that accesses the memory-mapped file. It returns errFault if the
// access causes an I/O error. The kernel reports such errors with SIGBUS, which would otherwise
// kill the process.
func catchFault(f func()) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		switch r := recover().(type) {
		case nil:
		case interface{ Addr() uintptr }:
			err = errFault
		default:
			panic(r)
		}
	}()
	f()
	return nil
}

// header encodes the file header.
func header(blocks int) []byte {
	p := make([]byte, 24)
	copy(p, fileMagic[:])
	binary.LittleEndian.PutUint32(p[8:], fileVersion)
	binary.LittleEndian.PutUint32(p[12:], blockBytes)
	binary.LittleEndian.PutUint32(p[16:], uint32(blocks))
	binary.LittleEndian.PutUint32(p[20:], crc32.Checksum(p[:20], castagnoli))
	return p
}

func create(path string, blocks int, log *slog.Logger) (*File, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, err
	}
	if _, err := f.WriteAt(header(blocks), 0); err != nil {
		f.Close()
		return nil, err
	}
	return mapFile(f, path, blocks, log)
}

func open(path string, log *slog.Logger) (*File, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	p := make([]byte, 24)
	if _, err := f.ReadAt(p, 0); err != nil || [8]byte(p[:8]) != fileMagic {
		f.Close()
		return nil, fmt.Errorf("%s %w", path, errDamaged)
	}
	if v := binary.LittleEndian.Uint32(p[8:]); v > fileVersion {
		f.Close()
		return nil, fmt.Errorf("%s %w: %d, this muster knows %d", path, errNewer, v, fileVersion)
	}
	blocks := binary.LittleEndian.Uint32(p[16:])
	if !bytes.Equal(p, header(int(blocks))) || blocks == 0 || blocks > MaxFile/blockBytes {
		f.Close()
		return nil, fmt.Errorf("%s %w", path, errDamaged)
	}
	return mapFile(f, path, int(blocks), log)
}

// mapFile maps a file with a valid header and prepares it for writing.
func mapFile(f *os.File, path string, blocks int, log *slog.Logger) (*File, error) {
	info, err := f.Stat()
	if err != nil {
		f.Close()
		return nil, err
	}
	data, err := unix.Mmap(int(f.Fd()), 0, pageBytes+blocks*blockBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("map %s: %w", path, err)
	}
	h := &File{path: path, log: log, f: f, data: data, blocks: blocks, texts: map[string]uint32{}, probes: map[spec.ProbeID]uint32{}}
	h.allocated = min(blocks, max(0, int((info.Size()-pageBytes)/blockBytes)))
	room := false
	if err := catchFault(func() { room = h.scan() }); err != nil {
		h.Close()
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if !room {
		h.Close()
		return nil, fmt.Errorf("allocate %s: no space", path)
	}
	return h, nil
}

// scan discards the damaged blocks, and starts a new block after the newest valid block. It returns
// false if no block can be allocated.
func (h *File) scan() bool {
	damaged := 0
	h.current = -1
	for i := range h.allocated {
		b := h.block(i)
		n := binary.LittleEndian.Uint64(b)
		if n == 0 || binary.LittleEndian.Uint64(b[8:]) == 0 { // the block is unused, or its header was never completed
			continue
		}
		if _, ok := verifyBlock(b); !ok {
			damaged++
			clear(b[:blockHead])
			continue
		}
		if n > h.number {
			h.number, h.current = n, i
		}
	}
	if damaged > 0 {
		h.log.Warn("skipping damaged blocks in the probe history", "path", h.path, "damaged", damaged, "blocks", h.allocated)
	}
	return h.nextBlock()
}

func (h *File) block(i int) []byte {
	return h.data[pageBytes+i*blockBytes : pageBytes+(i+1)*blockBytes]
}

// verifyBlock returns the records of a block and whether their checksum is correct.
func verifyBlock(b []byte) (records []byte, ok bool) {
	word := atomic.LoadUint64((*uint64)(unsafe.Pointer(&b[8])))
	used := int(uint32(word))
	if used > blockBytes-blockHead {
		return nil, false
	}
	sum := crc32.Update(crc32.Checksum(b[:8], castagnoli), castagnoli, b[blockHead:blockHead+used])
	return b[blockHead : blockHead+used], sum == uint32(word>>32)
}

// nextBlock starts a new block, growing the file if necessary. It returns false if no block can be
// allocated.
func (h *File) nextBlock() bool {
	next := (h.current + 1) % h.blocks
	if next >= h.allocated {
		if err := h.grow(); err != nil {
			if !h.growFailed {
				h.growFailed = true
				h.log.Warn("cannot grow the probe history file: overwriting the oldest results", "path", h.path, "blocks", h.allocated, "err", err)
			}
			if h.allocated == 0 {
				return false
			}
			next = 0
		} else {
			h.growFailed = false
		}
	}
	b := h.block(next)
	clear(b[:blockHead])
	h.number++
	h.current = next
	h.used = 0
	h.textsBytes = 0
	binary.LittleEndian.PutUint64(b, h.number)
	h.sum = crc32.Checksum(b[:8], castagnoli)
	clear(h.texts)
	clear(h.probes)
	h.publish(b)
	return true
}

// grow allocates disk space for more blocks in advance, so that writes to the mapped memory cannot
// fail on a full disk.
func (h *File) grow() error {
	from := int64(pageBytes + h.allocated*blockBytes)
	more := min(h.blocks-h.allocated, growBytes/blockBytes)
	if err := unix.Fallocate(int(h.f.Fd()), 0, from, int64(more*blockBytes)); err != nil {
		if !errors.Is(err, unix.EOPNOTSUPP) {
			return err
		}
		zero := make([]byte, blockBytes)
		for i := range more {
			if _, err := h.f.WriteAt(zero, from+int64(i*blockBytes)); err != nil {
				return err
			}
		}
	}
	h.allocated += more
	return nil
}

// publish commits the appended records by updating the block's length and checksum.
func (h *File) publish(b []byte) {
	atomic.StoreUint64((*uint64)(unsafe.Pointer(&b[8])), uint64(uint32(h.used))|uint64(h.sum)<<32)
}

// put appends the bytes p to the block b. Readers see them only after the next call of h.publish.
func (h *File) put(b, p []byte) {
	copy(b[blockHead+h.used:], p)
	h.used += len(p)
	h.sum = crc32.Update(h.sum, castagnoli, p)
}

// Add stores an attempt. It makes no system call unless the file must grow.
func (h *File) Add(id spec.ProbeID, a *spec.Attempt) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.data == nil {
		return
	}
	if err := catchFault(func() { h.addLocked(id, a) }); err != nil {
		h.disableLocked(err)
	}
}

// disableLocked closes the file after an I/O error. The in-memory history keeps working.
func (h *File) disableLocked(err error) {
	h.log.Warn("probe history file failed: keeping the history in memory only", "path", h.path, "err", err)
	h.closeLocked()
}

func (h *File) addLocked(id spec.ProbeID, a *spec.Attempt) {
	uid := bounded(id.PodUID)
	container := bounded(id.Container)
	instance := bounded(a.Instance)
	output := bounded(a.Output)
	answer := bounded(a.Answer)
	worst := 5*3 + len(uid) + len(container) + len(instance) + len(output) + len(answer) + probeBytes + answerBytes + attemptBytes
	if h.used+worst > blockBytes-blockHead {
		h.nextBlock()
	}
	b := h.block(h.current)
	key := spec.ProbeID{PodUID: uid, Container: container, Kind: id.Kind}
	n, known := h.probes[key]
	if !known {
		p := &h.scratchProbe
		p[0] = recordProbe
		binary.LittleEndian.PutUint32(p[1:], h.text(b, uid, false))
		binary.LittleEndian.PutUint32(p[5:], h.text(b, container, false))
		p[9] = byte(id.Kind)
		n = uint32(len(h.probes))
		h.probes[key] = n
		h.put(b, p[:])
	}
	// Many answers contain a timestamp, and would use up maxTexts early in an outage. So that limit
	// does not apply to them.
	if answer != "" {
		p := &h.scratchAnswer
		p[0] = recordAnswer
		binary.LittleEndian.PutUint32(p[1:], h.text(b, answer, false))
		h.put(b, p[:])
	}
	p := &h.scratch
	p[0] = recordAttempt
	binary.LittleEndian.PutUint32(p[1:], n)
	binary.LittleEndian.PutUint32(p[5:], h.text(b, instance, false))
	binary.LittleEndian.PutUint32(p[9:], h.text(b, output, true))
	binary.LittleEndian.PutUint64(p[13:], uint64(a.Start.UnixNano()))
	binary.LittleEndian.PutUint32(p[21:], micros(a.Duration))
	binary.LittleEndian.PutUint32(p[25:], micros(a.CPU))
	binary.LittleEndian.PutUint32(p[29:], micros(a.Lag))
	p[33] = packOutcome(a)
	binary.LittleEndian.PutUint16(p[34:], uint16(a.HTTPStatus))
	h.put(b, p[:])
	h.publish(b)
}

func bounded(s string) string { return s[:min(len(s), maxText)] }

// text returns the ID of the string s in the file's current block, b. It stores s if the block does
// not have it yet.
//
// Set the parameter output to true if s is the output of a probe. Each block has room for maxTexts
// bytes of such strings. If s does not fit, the result is lostOutput.
func (h *File) text(b []byte, s string, output bool) uint32 {
	if s == "" {
		return noOutput
	}
	if n, ok := h.texts[s]; ok {
		return n
	}
	if output {
		if h.textsBytes+len(s) > maxTexts {
			return lostOutput
		}
		h.textsBytes += len(s)
	}
	n := uint32(len(h.texts)) + firstText
	h.texts[s] = n
	h.head[0] = recordText
	binary.LittleEndian.PutUint16(h.head[1:], uint16(len(s)))
	h.put(b, h.head[:])
	at := blockHead + h.used
	copy(b[at:], s)
	h.sum = crc32.Update(h.sum, castagnoli, b[at:at+len(s)])
	h.used += len(s)
	return n
}

// Last returns the last n attempts of a probe, oldest first. It releases the lock after each block,
// so Add is not blocked for long.
func (h *File) Last(id spec.ProbeID, n int) []spec.Attempt {
	var parts [][]spec.Attempt
	found := 0
	before := uint64(0)
	for found < n {
		attempts, number := h.older(before, &id)
		if number == 0 {
			break
		}
		before = number
		attempts = attempts[max(0, len(attempts)-(n-found)):]
		found += len(attempts)
		parts = append(parts, attempts)
	}
	slices.Reverse(parts)
	return slices.Concat(parts...)
}

// older returns a probe's attempts from one block of the file, and that block's sequence number. It
// reads the newest block whose number is less than the parameter "below". If that parameter is 0,
// it reads the newest block of all.
// If there is no such block, the returned number is 0.
func (h *File) older(below uint64, id *spec.ProbeID) (out []spec.Attempt, number uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.data == nil {
		return nil, 0
	}
	if err := catchFault(func() { out, number = h.olderLocked(below, id) }); err != nil {
		h.disableLocked(err)
	}
	return out, number
}

func (h *File) olderLocked(below uint64, id *spec.ProbeID) (out []spec.Attempt, number uint64) {
	var newest []byte
	for i := range h.allocated {
		b := h.block(i)
		if n := binary.LittleEndian.Uint64(b); n > number && (below == 0 || n < below) {
			newest, number = b, n
		}
	}
	if number == 0 {
		return nil, 0
	}
	if records, ok := verifyBlock(newest); ok {
		read(records, func(p *blockProbe, a func() spec.Attempt) {
			if string(p.uid) == id.PodUID && string(p.container) == id.Container && p.kind == id.Kind {
				out = append(out, a())
			}
		})
	}
	return out, number
}

// blockProbe identifies a probe. It is decoded from a block of the history file.
type blockProbe struct {
	uid, container []byte
	kind           spec.ProbeKind
}

// read calls f for each probe attempt in p, one block of the history file. It reads in order, and
// stops at the first invalid record.
func read(p []byte, f func(probe *blockProbe, attempt func() spec.Attempt)) {
	texts := [][]byte{nil, []byte(LostOutput)}
	var probes []blockProbe
	var answer []byte
	text := func(p []byte) []byte {
		if n := binary.LittleEndian.Uint32(p); int64(n) < int64(len(texts)) {
			return texts[n]
		}
		return nil
	}
	for len(p) > 0 {
		switch {
		case p[0] == recordText && len(p) >= 3 && len(p) >= 3+int(binary.LittleEndian.Uint16(p[1:])):
			end := 3 + int(binary.LittleEndian.Uint16(p[1:]))
			texts = append(texts, p[3:end])
			p = p[end:]
		case p[0] == recordProbe && len(p) >= probeBytes:
			probes = append(probes, blockProbe{uid: text(p[1:]), container: text(p[5:]), kind: spec.ProbeKind(p[9])})
			p = p[probeBytes:]
		case p[0] == recordAnswer && len(p) >= answerBytes:
			answer = text(p[1:])
			p = p[answerBytes:]
		case p[0] == recordAttempt && len(p) >= attemptBytes && int64(binary.LittleEndian.Uint32(p[1:])) < int64(len(probes)):
			r := p[:attemptBytes]
			f(&probes[binary.LittleEndian.Uint32(r[1:])], func() spec.Attempt {
				outcome, result := unpackOutcome(r[33])
				return spec.Attempt{
					Instance: string(text(r[5:])), Output: string(text(r[9:])), Start: time.Unix(0, int64(binary.LittleEndian.Uint64(r[13:]))),
					Duration: duration(binary.LittleEndian.Uint32(r[21:])), CPU: duration(binary.LittleEndian.Uint32(r[25:])),
					Lag: duration(binary.LittleEndian.Uint32(r[29:])), Outcome: outcome, Result: result,
					HTTPStatus: int32(binary.LittleEndian.Uint16(r[34:])), Answer: string(answer),
				}
			})
			answer = nil
			p = p[attemptBytes:]
		default:
			return
		}
	}
}

// resize replaces the file with a copy that has the given number of blocks. It closes h.
func (h *File) resize(blocks int) (*File, error) {
	defer h.Close()
	dst, err := create(h.path+".new", blocks, h.log)
	if err != nil {
		return nil, err
	}
	if err := catchFault(func() { h.copyTo(dst) }); err != nil {
		dst.Close()
		return nil, fmt.Errorf("%s: %w", h.path, err)
	}
	if err := os.Rename(h.path+".new", h.path); err != nil {
		dst.Close()
		return nil, err
	}
	dst.path = h.path
	h.log.Info("probe history file resized", "path", h.path, "bytes", pageBytes+blocks*blockBytes)
	return dst, nil
}

// copyTo adds all attempts to dst, oldest first. It takes no locks, because neither file is shared
// yet.
func (h *File) copyTo(dst *File) {
	blocks := map[uint64][]byte{}
	for i := range h.allocated {
		blocks[binary.LittleEndian.Uint64(h.block(i))] = h.block(i)
	}
	delete(blocks, 0) // unused blocks have sequence number 0
	for _, number := range slices.Sorted(maps.Keys(blocks)) {
		records, _ := verifyBlock(blocks[number])
		read(records, func(p *blockProbe, a func() spec.Attempt) {
			dst.addLocked(spec.ProbeID{PodUID: string(p.uid), Container: string(p.container), Kind: p.kind}, new(a()))
		})
	}
}

// Close unmaps and closes the file. Later calls of Add do nothing.
func (h *File) Close() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.data != nil {
		h.closeLocked()
	}
}

func (h *File) closeLocked() {
	_ = unix.Munmap(h.data) // cannot fail for a valid mapping
	h.data = nil
	h.f.Close()
}
