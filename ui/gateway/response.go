package gateway

import (
	"bytes"
	"encoding/json"
	"net/http"
	"time"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/protobuf/encoding/protojson"
)

// writeTimeout limits how long a client may take to read a response, or one line of a watch. After
// that, its connection is closed.
const writeTimeout = 30 * time.Second

// marshaler also writes the fields that are zero, false or empty. A script then finds an empty list
// where there are no objects.
var marshaler = lineMarshaler{&runtime.JSONPb{MarshalOptions: protojson.MarshalOptions{EmitDefaultValues: true}}}

// lineMarshaler writes each message as one line of JSON.
type lineMarshaler struct{ *runtime.JSONPb }

// Marshal implements runtime.Marshaler. It removes the spaces that protojson adds in some builds
// and not in others.
func (m lineMarshaler) Marshal(v any) ([]byte, error) {
	text, err := m.JSONPb.Marshal(v)
	if err != nil {
		return nil, err
	}
	var line bytes.Buffer
	err = json.Compact(&line, text)
	line.WriteByte('\n')
	return line.Bytes(), err
}

// Delimiter implements runtime.Delimited. The messages of a watch need no delimiter, because each
// ends with a newline.
func (lineMarshaler) Delimiter() []byte { return nil }

// response is an http.ResponseWriter whose write deadline runs only while it writes. A call may
// therefore wait for the cluster longer than writeTimeout. It ignores errors of SetWriteDeadline,
// because a write to a closed connection fails anyway.
type response struct {
	http.ResponseWriter
	control   *http.ResponseController
	hasStatus bool
}

func newResponse(w http.ResponseWriter) *response {
	r := &response{ResponseWriter: w, control: http.NewResponseController(w)}
	r.clearDeadline()
	return r
}

func (r *response) setDeadline()   { _ = r.control.SetWriteDeadline(time.Now().Add(writeTimeout)) }
func (r *response) clearDeadline() { _ = r.control.SetWriteDeadline(time.Time{}) }

// finish limits the time for what net/http writes after the handler has returned.
func (r *response) finish() { r.setDeadline() }

// WriteHeader ignores a second status. grpc-gateway writes one if a watch fails before its first
// message.
func (r *response) WriteHeader(code int) {
	if !r.hasStatus {
		r.hasStatus = true
		r.ResponseWriter.WriteHeader(code)
	}
}

func (r *response) Write(b []byte) (int, error) {
	r.setDeadline()
	defer r.clearDeadline()
	return r.ResponseWriter.Write(b)
}

// FlushError sends what has been written. http.ResponseController calls it.
func (r *response) FlushError() error {
	r.setDeadline()
	defer r.clearDeadline()
	return r.control.Flush()
}
