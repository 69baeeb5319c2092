package process

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"

	"github.com/musterhq/muster/agent/supervisor"
)

// The limits for a container's termination message are the same as in the kubelet. maxMessageBytes
// applies if the message comes from the container's termination file. maxLogBytes and maxLogLines
// apply if the message comes from the end of the container's log.
const (
	maxMessageBytes = 4096
	maxLogBytes     = 2048
	maxLogLines     = 80
)

// terminationMessage caches the termination message of a container's newest instance.
type terminationMessage struct{ instance, text string }

// message returns an instance's termination message, or "" if it is still running.
func (p *pod) message(c *supervisor.ContainerRecord) string {
	if c.Running {
		return ""
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.messages[c.Name].instance != c.Instance {
		dir := filepath.Join(p.dir, supervisor.InstanceDir(c.Name, c.Instance))
		text := readTail(filepath.Join(dir, supervisor.TerminationFile), maxMessageBytes)
		if len(text) == 0 && c.FallbackToLogs && c.ExitCode != 0 {
			text = logTail(filepath.Join(dir, supervisor.LogFile))
		}
		p.messages[c.Name] = terminationMessage{c.Instance, strings.ToValidUTF8(string(text), "?")}
	}
	return p.messages[c.Name].text
}

// readTail returns the last n bytes of a file, or nil if the file cannot be read.
func readTail(path string, n int64) []byte {
	f, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil
	}
	b := make([]byte, min(n, info.Size()))
	read, _ := f.ReadAt(b, info.Size()-int64(len(b)))
	return b[:read]
}

// logTail returns the text of the last entries in a log file.
func logTail(path string) (text []byte) {
	entries := bytes.Split(bytes.TrimSuffix(readTail(path, 2*supervisor.MaxLogLine), []byte("\n")), []byte("\n"))
	for _, line := range entries[max(0, len(entries)-maxLogLines):] {
		if e, ok := supervisor.ParseLogEntry(line); ok {
			text = append(text, e.Text...)
			if e.Full {
				text = append(text, '\n')
			}
		}
	}
	return text[max(0, len(text)-maxLogBytes):]
}
