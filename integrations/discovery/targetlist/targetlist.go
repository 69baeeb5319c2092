// Package targetlist reads the format of Prometheus' file_sd and http_sd. It accepts what
// Prometheus accepts, with one exception: it refuses an empty YAML file. Such a file is more likely
// the result of a failed write than an empty list.
package targetlist

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v2"
)

// maxBytes limits the size of an HTTP response with targets, and the total size of the files in one
// call of ReadFiles.
const maxBytes = 64 << 20

// Group is a list of targets with the same labels.
type Group struct {
	Targets []string
	Labels  map[string]string
}

// List is the content of one file or response.
type List struct {
	// Name is the path of the file, or the name that was passed to Read.
	Name   string
	Groups []*Group
	// Unfinished is true if a YAML file ends in the middle of a line, so a program may still be
	// writing it. Such a file can be valid YAML, although some of its targets are missing.
	Unfinished bool
	size       int64
}

// ReadFiles reads the files that match the patterns, which have the syntax of filepath.Glob. Files
// that end in .json are JSON, and others are YAML. It fails if a pattern matches nothing, or if any
// file is invalid.
func ReadFiles(patterns ...string) (lists []List, err error) {
	left := int64(maxBytes)
	for _, pattern := range patterns {
		names, err := filepath.Glob(pattern)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", pattern, err)
		}
		if len(names) == 0 {
			return nil, fmt.Errorf("%s: no such file", pattern)
		}
		for _, name := range names {
			list, err := readFile(name, left)
			if err != nil {
				return nil, err
			}
			left -= list.size
			lists = append(lists, list)
		}
	}
	return lists, nil
}

func readFile(name string, limit int64) (List, error) {
	// Read only regular files, because a named pipe could block forever.
	if info, err := os.Stat(name); err == nil && !info.Mode().IsRegular() {
		return List{}, errors.New(name + ": not a regular file")
	}
	file, err := os.Open(name)
	if err != nil {
		return List{}, err
	}
	defer file.Close()
	return read(name, file, limit, strings.EqualFold(filepath.Ext(name), ".json"))
}

// Read reads a list of targets in JSON, of at most 64 MiB. Each error message starts with the value
// of the parameter name.
func Read(name string, r io.Reader) (List, error) { return read(name, r, maxBytes, true) }

func read(name string, r io.Reader, limit int64, isJSON bool) (List, error) {
	data, err := io.ReadAll(io.LimitReader(r, limit+1))
	// Start with one nil group, to detect an empty YAML file. For such a file, the parser leaves
	// Groups unchanged, and the nil group causes an error below.
	list := List{Name: name, size: int64(len(data)), Groups: []*Group{nil}}
	switch {
	case err != nil:
	case list.size > limit:
		err = errors.New("the source is larger than 64 MiB")
	case isJSON:
		err = decodeJSON(data, &list.Groups)
	default:
		err = yaml.UnmarshalStrict(data, &list.Groups)
		// A complete file ends with a newline, a closing bracket or a quote.
		list.Unfinished = bytes.LastIndexAny(data, "\n]}\"'") < len(data)-1
	}
	if err == nil && slices.Contains(list.Groups, nil) {
		err = errors.New("want a list of groups with targets, or []")
	}
	if err != nil {
		// Shorten the message, because the YAML parser lists every error of the file.
		return List{}, fmt.Errorf("%s: %.500w", name, err)
	}
	return list, nil
}

// decodeJSON refuses unknown fields, and any text after the list.
func decodeJSON(data []byte, groups *[]*Group) error {
	// A Decoder ignores the text after the first value, but Unmarshal does not. So Unmarshal checks
	// the syntax first.
	if err := json.Unmarshal(data, new(json.RawMessage)); err != nil {
		return err
	}
	strict := json.NewDecoder(bytes.NewReader(data))
	strict.DisallowUnknownFields()
	return strict.Decode(groups)
}

// URL returns the URL for an address, which may be an IPv6 address without brackets.
func URL(scheme, address string) string {
	if ip, err := netip.ParseAddr(address); err == nil && ip.Is6() {
		address = "[" + address + "]"
	}
	return scheme + "://" + address
}
