// Package smallfile reads files whose size is limited, so that a wrong path such as /dev/zero gives
// an error.
package smallfile

import (
	"fmt"
	"io"
	"os"
)

// Read is like os.ReadFile, but fails if the file has more than limit bytes. Each error names the
// file.
func Read(path string, limit int) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, int64(limit)+1))
	if len(data) > limit {
		return nil, fmt.Errorf("%s is larger than %d KiB", path, limit>>10)
	}
	return data, err
}
