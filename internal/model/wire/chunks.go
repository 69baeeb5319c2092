package wire

import "google.golang.org/protobuf/proto"

// A list for an agent is split into messages of at most MaxChunkObjects objects and MaxChunkBytes bytes. A single object is never split.
const MaxChunkObjects, MaxChunkBytes = 2000, 1 << 20

// SendChunks converts the changed objects and passes them to send, in at least one chunk. The first chunk also carries all removed
// keys, and more is false for the last chunk. Only one chunk is in memory at a time.
func SendChunks[T, Key any, M proto.Message](
	changed []T, removed []Key, convert func(T) M, send func(chunk []M, removed []Key, more bool) error,
) error {
	var chunk []M
	size := 0
	for _, object := range changed {
		m := convert(object)
		n := proto.Size(m)
		wouldBeTooLarge := len(chunk) > 0 && size+n > MaxChunkBytes
		if len(chunk) == MaxChunkObjects || wouldBeTooLarge {
			if err := send(chunk, removed, true); err != nil {
				return err
			}
			chunk = nil
			removed = nil
			size = 0
		}
		chunk = append(chunk, m)
		size += n
	}
	return send(chunk, removed, false)
}
