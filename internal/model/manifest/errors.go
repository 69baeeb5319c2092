package manifest

import (
	"fmt"
	"slices"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/validation"
)

// errorCounts counts the errors and warnings of one document.
type errorCounts struct{ listed, warnings, omitted, omittedErrors int }

// decoder collects the errors and warnings of one object.
type decoder struct {
	opts   Options
	object *Object
	counts *errorCounts
}

func newDecoder(opts Options, o *Object) decoder {
	return decoder{opts: opts, object: o, counts: &errorCounts{}}
}

func (d *decoder) add(path string, kind validation.ErrorKind, value any, message string) {
	d.record(validation.FieldError{Path: path, Kind: kind, Value: value, Message: message})
}

func (d *decoder) warn(path, message string) {
	d.record(validation.FieldError{Path: path, Message: message, Warning: true})
}

// full reports whether the decoder has already listed MaxErrors errors and warnings for the
// document.
func (d *decoder) full() bool { return d.counts.listed == MaxErrors }

// record adds an error or warning to the object. Beyond the limit MaxErrors, errors and warnings
// are only counted.
func (d *decoder) record(f validation.FieldError) {
	d.object.failed = d.object.failed || !f.Warning
	tooManyWarnings := f.Warning && d.counts.warnings == MaxErrors/2
	if d.full() || tooManyWarnings {
		d.counts.omitted++
		if !f.Warning {
			d.counts.omittedErrors++
		}
		return
	}
	d.counts.listed++
	if f.Warning {
		d.counts.warnings++
	}
	f.Path = excerpt.Truncate(f.Path, maxText)
	f.Message = excerpt.Truncate(f.Message, maxText)
	if s, ok := f.Value.(string); ok {
		f.Value = excerpt.Truncate(s, maxText)
	}
	d.object.Errors = append(d.object.Errors, f)
}

// reportOmitted appends a final message to Object.Errors if errors or warnings were omitted because
// of MaxErrors.
func (d *decoder) reportOmitted() {
	if d.counts.omitted == 0 {
		return
	}
	d.object.failed = d.object.failed || d.counts.omittedErrors > 0
	d.object.Errors = append(d.object.Errors, validation.FieldError{
		Kind: validation.TooLong, Warning: d.counts.omittedErrors == 0,
		Message: fmt.Sprintf("%d more problems are not listed, %d of them errors", d.counts.omitted, d.counts.omittedErrors),
	})
}

// notBuilt reports a field that Kubernetes has but muster does not support.
func (d *decoder) notBuilt(path string) {
	if d.opts.IgnoreUnsupported {
		d.warn(path, "ignored: not built yet")
	} else {
		d.add(path, validation.NotBuilt, nil, "")
	}
}

// addValidationErrors records the errors that validation found. It skips warnings. It also skips an
// error if its field was already rejected during decoding.
func (d *decoder) addValidationErrors(found []validation.FieldError) {
	fromDecoding := d.object.Errors
	for _, f := range found {
		f.Path = excerpt.Truncate(f.Path, maxText)
		rejectsSameField := func(o validation.FieldError) bool {
			return !o.Warning && (o.Path == f.Path || isVolumeSource(o.Path, f.Path))
		}
		if !f.Warning && !slices.ContainsFunc(fromDecoding, rejectsSameField) {
			d.record(f)
		}
	}
}
