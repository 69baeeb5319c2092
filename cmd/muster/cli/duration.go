package cli

import (
	"errors"
	"time"

	"github.com/prometheus/common/model"
	"github.com/spf13/pflag"
)

// DurationFlag declares a flag for a positive duration. In addition to Go's units, it accepts d for
// days and w for weeks. If the flag is not given, *to stays unchanged.
func DurationFlag(f *pflag.FlagSet, to *time.Duration, name, usage string) {
	f.Func(name, usage, func(text string) (err error) {
		if *to, err = time.ParseDuration(text); err != nil {
			// Try again with the parser that knows days and weeks. If it fails too, it returns 0,
			// and the check below refuses 0.
			withDays, _ := model.ParseDuration(text)
			*to = time.Duration(withDays)
		}
		if *to <= 0 {
			return errors.New("want a positive duration, such as 90m, 12h or 7d")
		}
		return nil
	})
}
