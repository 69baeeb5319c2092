// Package targetlist reads the format of Prometheus' file_sd and http_sd. It accepts what Prometheus accepts, except for a YAML file
// without content: that is more likely a failed write than an empty list.
package targetlist

import (
	"bytes"
	"cmp"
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

// maxBytes limits a response, or all files together.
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
	// Unfinished means that a YAML file ends in the middle of a line. Such a file can be valid, with only a part of its targets.
	Unfinished bool
	size       int64
}

// ReadFiles reads the files that match the patterns, which have the syntax of filepath.Glob. Files that end in .json are JSON, and
// others are YAML. It fails if a pattern matches nothing, or if any file is invalid.
func ReadFiles(patterns ...string) (lists []List, err error) {
	left := int64(maxBytes)
	for _, pattern := range patterns {
		names, err := filepath.Glob(pattern)
		if len(names) == 0 {
			return nil, fmt.Errorf("%s: %w", pattern, cmp.Or(err, errors.New("no such file")))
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
	if info, err := os.Stat(name); err == nil && !info.Mode().IsRegular() { // A pipe could block forever.
		return List{}, errors.New(name + ": not a regular file")
	}
	file, err := os.Open(name)
	if err != nil {
		return List{}, err
	}
	defer file.Close()
	return read(name, file, limit, strings.EqualFold(filepath.Ext(name), ".json"))
}

// Read reads a list in JSON, of at most 64 MiB. Errors start with name.
func Read(name string, r io.Reader) (List, error) { return read(name, r, maxBytes, true) }

func read(name string, r io.Reader, limit int64, isJSON bool) (List, error) {
	data, err := io.ReadAll(io.LimitReader(r, limit+1))
	list := List{Name: name, size: int64(len(data)), Groups: []*Group{nil}} // YAML without content leaves the nil.
	switch {
	case err != nil:
	case list.size > limit:
		err = errors.New("the source is larger than 64 MiB")
	case isJSON:
		strict := json.NewDecoder(bytes.NewReader(data))
		strict.DisallowUnknownFields()
		err = cmp.Or(json.Unmarshal(data, new(json.RawMessage)), strict.Decode(&list.Groups)) // The decoder ignores text after the list.
	default:
		err = yaml.UnmarshalStrict(data, &list.Groups)
		list.Unfinished = bytes.LastIndexAny(data, "\n]}\"'") < len(data)-1
	}
	if err == nil && slices.Contains(list.Groups, nil) {
		err = errors.New("want a list of groups with targets, or []")
	}
	if err != nil {
		return List{}, fmt.Errorf("%s: %.500w", name, err) // The YAML parser lists every error.
	}
	return list, nil
}

// URL returns the URL for an address, which may be an IPv6 address without brackets.
func URL(scheme, address string) string {
	if ip, err := netip.ParseAddr(address); err == nil && ip.Is6() {
		address = "[" + address + "]"
	}
	return scheme + "://" + address
}
