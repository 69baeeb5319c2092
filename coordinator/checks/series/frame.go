package series

import (
	"encoding/binary"
	"math"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

const (
	// headerBytes is the size of a frame's header, which has its start, end and step. slotBytes is
	// the size of one target's data in a frame.
	headerBytes, slotBytes = 24, 4
	// Values are stored as one byte on a logarithmic scale. ratio is the factor between two
	// consecutive values of that scale. Rounding to the nearest one causes an error of at most 3%.
	ratio = 1.06
	// unit is the shortest duration that the one-byte scale can store. The longest is 67 s, which
	// is above every probe timeout.
	unit = 25 * time.Microsecond
)

// scale has the value that each byte stands for. The byte 0 stands for no value.
var scale = func() (values [256]float64) {
	for code := 1; code < len(values); code++ {
		values[code] = math.Pow(ratio, float64(code-1))
	}
	return values
}()

func codeOf(value float64) byte {
	return byte(min(255, 1+math.Round(math.Log(max(1, value))/math.Log(ratio))))
}

// sum summarizes the probe attempts of one target in one interval. The fields attempts and failed
// are counts. total is the total duration of the passing attempts, and longest is the duration of
// the slowest of them. Both are multiples of the constant unit.
type sum struct{ attempts, failed, total, longest float64 }

func (s *sum) add(other sum) {
	s.attempts += other.attempts
	s.failed += other.failed
	s.total += other.total
	s.longest = max(s.longest, other.longest)
}

func (s *sum) mean() float64 { return s.total / max(1, s.attempts-s.failed) }

func (s *sum) point(start time.Time, step time.Duration) check.Point {
	return check.Point{
		Time: start, Step: step, Attempts: int32(s.attempts), FailedRatio: s.failed / s.attempts,
		Mean: time.Duration(s.mean() * float64(unit)).Round(time.Microsecond),
		Max:  time.Duration(s.longest * float64(unit)).Round(time.Microsecond),
	}
}

func (s *sum) encode() [slotBytes]byte {
	if s.attempts == 0 {
		return [slotBytes]byte{}
	}
	share := math.Round(255 * s.failed / s.attempts)
	// Rounding must not hide a single failure, or a single success.
	if s.failed > 0 && s.failed < s.attempts {
		share = min(max(share, 1), 254)
	}
	return [...]byte{codeOf(s.attempts), byte(share), codeOf(s.mean()), codeOf(s.longest)}
}

// frame is the encoded latency data of all targets for one interval. Each target has a fixed
// position in it, called its slot. A frame is never modified.
//
// Its header has three numbers in nanoseconds: the start of the interval, the time up to which
// attempts are counted, and Config.Step. Each slot then has four bytes: the number of attempts, the
// share that failed, and the mean and the longest duration of the others.
type frame []byte

func newFrame(start, end time.Time, step time.Duration, slots int) frame {
	f := make(frame, 0, headerBytes+slots*slotBytes)
	for _, number := range []int64{start.UnixNano(), end.UnixNano(), int64(step)} {
		f = binary.BigEndian.AppendUint64(f, uint64(number))
	}
	return f
}

func (f frame) header(i int) int64 {
	if len(f) < headerBytes {
		return 0
	}
	return int64(binary.BigEndian.Uint64(f[8*i:]))
}

func (f frame) start() time.Time    { return time.Unix(0, f.header(0)) }
func (f frame) end() time.Time      { return time.Unix(0, f.header(1)) }
func (f frame) step() time.Duration { return time.Duration(f.header(2)) }

// sumOf returns a target's data in this frame. The slots (positions in a frame) of deleted targets
// are reused. If the frame ended before the target got its slot, the data there belongs to another
// target, and the result is empty.
func (f frame) sumOf(target *Position) sum {
	end := headerBytes + int(target.Slot)*slotBytes
	if end > len(f) || !f.end().After(target.SlotTime) {
		return sum{}
	}
	codes := f[end-slotBytes : end]
	s := sum{attempts: math.Round(scale[codes[0]])}
	if codes[1] == 255 {
		s.failed = s.attempts
		return s
	}
	if codes[1] > 0 {
		s.failed = max(1, min(s.attempts-1, math.Round(s.attempts*float64(codes[1])/255)))
	}
	s.total = scale[codes[2]] * (s.attempts - s.failed)
	s.longest = scale[codes[3]]
	return s
}
