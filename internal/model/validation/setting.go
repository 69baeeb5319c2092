package validation

import "fmt"

// SettingError means that a program was started with a wrong setting, so it can't succeed until a
// person changes that setting.
// The message names the setting by its flag.
type SettingError struct{ error }

// Unwrap returns the cause.
func (e SettingError) Unwrap() error { return e.error }

// BadSetting wraps err in a [SettingError]. BadSetting(nil) is nil.
func BadSetting(err error) error {
	if err == nil {
		return nil
	}
	return SettingError{err}
}

// BadSettingf is like [BadSetting] with a formatted message.
func BadSettingf(format string, args ...any) error { return BadSetting(fmt.Errorf(format, args...)) }
