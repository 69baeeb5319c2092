package store

import (
	"encoding/json"
	"fmt"

	"github.com/musterhq/muster/internal/model/spec"
)

// EncodeJSON returns the value of a record that is stored as JSON. It is for plain data without
// floats. It panics if the data has no JSON form.
func EncodeJSON(data any) *spec.Blob {
	text, err := json.Marshal(data)
	if err != nil {
		panic(err)
	}
	return &spec.Blob{Data: text}
}

// DecodeJSON is the inverse of EncodeJSON. A nil or zero Record stands for an absent one, and
// leaves into unchanged. The error wraps ErrDamaged.
func (r *Record) DecodeJSON(into any) error {
	if r == nil || r.Value == nil {
		return nil
	}
	blob, ok := r.Value.(*spec.Blob)
	if !ok {
		return fmt.Errorf("the record %s is %w: it has the type %T", r.Key, ErrDamaged, r.Value)
	}
	if err := json.Unmarshal(blob.Data, into); err != nil {
		return fmt.Errorf("the record %s is %w: %w", r.Key, ErrDamaged, err)
	}
	return nil
}
