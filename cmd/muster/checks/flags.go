package checks

import (
	"errors"
	"regexp"

	"github.com/spf13/pflag"
)

// flagGuard returns an error for a value that pflag would accept with another meaning than the
// user's. The parameter isRepeated is true if the flag has been given before.
type flagGuard func(text string, isRepeated bool) error

// guardFlags makes the named flags refuse the values that the guard refuses.
func guardFlags(f *pflag.FlagSet, guard flagGuard, names ...string) {
	for _, name := range names {
		flag := f.Lookup(name)
		flag.Value = &guardedValue{Value: flag.Value, guard: guard}
		// pflag hides an empty default in the help only for its own types.
		if flag.DefValue == "[]" {
			flag.DefValue = ""
		}
	}
}

type guardedValue struct {
	pflag.Value
	guard flagGuard
	isSet bool
}

func (v *guardedValue) Set(text string) error {
	if err := v.guard(text, v.isSet); err != nil {
		return err
	}
	v.isSet = true
	return v.Value.Set(text)
}

// refuseEmpty is for a flag whose empty value would select the default. Such a value usually comes
// from a shell variable that is not set.
func refuseEmpty(text string, _ bool) error {
	if text == "" {
		return errors.New("must not be empty")
	}
	return nil
}

var leadingZero = regexp.MustCompile(`(^|,)[-+]?0[0-9_]`)

// refuseOctal is for a number or a list of numbers. pflag reads 0404 as 260.
func refuseOctal(text string, _ bool) error {
	if leadingZero.MatchString(text) {
		return errors.New("remove the leading zero")
	}
	return nil
}

// refuseRepetition is for a flag that a user may expect to add up. pflag keeps only the last value,
// so "-l team=shop -l env=test" would silence the checks of all teams.
func refuseRepetition(_ string, isRepeated bool) error {
	if isRepeated {
		return errors.New("may be given only once")
	}
	return nil
}
