package cli

import (
	"errors"
	"time"

	"github.com/prometheus/common/model"
	"github.com/spf13/pflag"
)

// DurationFlag declares a flag for a positive duration, which may also have the units d and w. Without the flag, to stays unchanged.
func DurationFlag(f *pflag.FlagSet, to *time.Duration, name, usage string) {
	f.Func(name, usage, func(text string) (err error) {
		if *to, err = time.ParseDuration(text); err != nil {
			withDays, _ := model.ParseDuration(text) // 0 after an error
			*to = time.Duration(withDays)
		}
		if *to <= 0 {
			return errors.New("want a positive duration, such as 90m, 12h or 7d")
		}
		return nil
	})
}
