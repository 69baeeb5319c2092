package cli

import "github.com/spf13/pflag"

// plainValue has only the methods of pflag.Value, and so lacks IsBoolFlag.
type plainValue struct{ pflag.Value }

// HideBoolValues makes the help show a bool flag as its name alone. pflag 1.1 appends both values
// to the name of each flag that has the method IsBoolFlag, and has no option against that. Call it
// after parsing.
func HideBoolValues(flags *pflag.FlagSet) {
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Value.Type() == "bool" {
			f.Value = plainValue{f.Value}
		}
	})
}
