package wire

import "google.golang.org/protobuf/proto"

// The coordinator splits a long list into several messages (chunks) for an agent. MaxChunkObjects
// limits the number of objects in a chunk.
// MaxChunkBytes limits their total size. A single object is never split, even if it is larger.
const MaxChunkObjects, MaxChunkBytes = 2000, 1 << 20

// SendChunks converts the changed objects, splits them into chunks, and calls the function send for
// each chunk. It calls send at least once, even if no object has changed. The first call also gets
// all removed keys. The argument "more" is false only in the last call. Only one chunk is in memory
// at a time.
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
