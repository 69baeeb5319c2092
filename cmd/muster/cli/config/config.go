// Package config fills the flags of a long-running command (coordinator, agent, ui and discover)
// from four sources. In increasing precedence, they are the default, a YAML file (--config-file),
// the environment (MUSTER_AGENT_DATA_DIR for the agent's --data-dir) and the command line. The
// files FILE.d/*.yaml override FILE, in the order of their names.
//
// Each setting is declared once, as a flag. Unknown names in the file or in the environment are
// errors.
package config

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/liggitt/tabwriter"
	"github.com/spf13/pflag"
	"sigs.k8s.io/yaml"

	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/sys/smallfile"
)

// maxFileSize limits the size of a config file, in bytes.
const maxFileSize = 1 << 20

// Names of the flags that [Add] declares.
const (
	fileFlag  = "config-file"
	printFlag = "print-config"
)

const secretAnnotation = "muster_secret"

// serviceLink matches the environment variables that Kubernetes sets for each Service, so that they
// can be ignored. For a Service called muster-agent, such a variable is MUSTER_AGENT_SERVICE_HOST,
// which has the same prefix as muster's settings. The pattern is applied to the name without that
// prefix. No flag may have a name that matches.
var serviceLink = regexp.MustCompile(`(^|_)(SERVICE_HOST|SERVICE_PORT_\w+|PORT(_\d+_(TCP|UDP|SCTP)(_PROTO|_ADDR)?)?)$`)

// Settings tracks the flags of one command and the source of each value.
type Settings struct {
	// Planned has files of FILE.d by their names. Resolve uses them as if they had been written.
	Planned map[string][]byte

	command string
	flags   *pflag.FlagSet
	file    string
	print   bool
	source  map[string]string
}

// Add adds --config-file and --print-config to flags. The names of environment variables start with
// MUSTER_<COMMAND>_.
func Add(command string, flags *pflag.FlagSet) *Settings {
	s := &Settings{command: command, flags: flags, source: map[string]string{}}
	flags.StringVar(&s.file, fileFlag, "", "YAML file with settings; the keys are the flag names, and FILE.d/*.yaml override it")
	flags.BoolVar(&s.print, printFlag, false, "print all settings with their sources and exit")
	return s
}

// Secret marks flags whose values must never be printed. It panics if a flag does not exist.
func Secret(flags *pflag.FlagSet, names ...string) {
	for _, name := range names {
		if err := flags.SetAnnotation(name, secretAnnotation, []string{"true"}); err != nil {
			panic(err)
		}
	}
}

// Resolve sets the flags that were not given on the command line. It takes their values from the
// environment first, and from the config file second. The list environ has the format of
// os.Environ.
//
// Call Resolve once, after parsing the command line. An error is one line that names the setting
// and its source.
func (s *Settings) Resolve(environ []string) error {
	env, err := s.environment(environ)
	if err != nil {
		return err
	}
	s.flags.Visit(func(f *pflag.Flag) { s.source[f.Name] = "flag" })
	if from, ok := env[fileFlag]; ok && s.source[fileFlag] == "" {
		s.file = from
	}
	if err := s.fromFiles(env); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(env)) {
		if s.source[name] == "flag" {
			continue
		}
		if err := s.flags.Set(name, env[name]); err != nil {
			return fmt.Errorf("%s: %w", s.variable(name), s.cause(name, err))
		}
		s.source[name] = "environment " + s.variable(name)
	}
	return nil
}

// variable returns the name of a flag's environment variable.
func (s *Settings) variable(flag string) string {
	return s.prefix() + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

func (s *Settings) prefix() string { return "MUSTER_" + strings.ToUpper(s.command) + "_" }

// environment returns the values of the command's environment variables, keyed by flag name.
func (s *Settings) environment(environ []string) (map[string]string, error) {
	values := map[string]string{}
	for _, e := range environ {
		variable, value, _ := strings.Cut(e, "=")
		rest, ok := strings.CutPrefix(variable, s.prefix())
		if !ok || serviceLink.MatchString(rest) {
			continue
		}
		name := strings.ToLower(strings.ReplaceAll(rest, "_", "-"))
		if f := s.flags.Lookup(name); f == nil || name == printFlag || s.variable(name) != variable {
			return nil, fmt.Errorf("environment variable %s: no such setting%s", variable, s.suggest(name, s.variable))
		}
		values[name] = value
	}
	return values, nil
}

// fromFiles applies FILE and FILE.d/*.yaml.
func (s *Settings) fromFiles(env map[string]string) error {
	dropIns := map[string][]byte{}
	if s.file != "" {
		entries, err := os.ReadDir(s.file + ".d")
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		for _, entry := range entries {
			if filepath.Ext(entry.Name()) == ".yaml" {
				dropIns[entry.Name()] = nil
			}
		}
		if err := s.fromFile(s.file, nil, env); err != nil {
			return err
		}
	}
	maps.Copy(dropIns, s.Planned)
	for _, name := range slices.Sorted(maps.Keys(dropIns)) {
		if err := s.fromFile(filepath.Join(s.file+".d", name), dropIns[name], env); err != nil {
			return err
		}
	}
	return nil
}

// fromFile applies the settings in a config file, which it reads if content is nil. It skips
// settings that are overridden by the environment or the command line, but still checks their names
// and types.
func (s *Settings) fromFile(path string, content []byte, env map[string]string) (err error) {
	if content == nil {
		if content, err = smallfile.Read(path, maxFileSize); err != nil {
			return fmt.Errorf("--%s: %w", fileFlag, err)
		}
	}
	values, err := decode(content)
	if err != nil {
		return fmt.Errorf("%s: %s", path, strings.ReplaceAll(err.Error(), "\n", " "))
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		flag, err := s.fileSetting(name)
		if err != nil {
			return fmt.Errorf("%s: %s: %w", path, name, err)
		}
		list, err := flagValues(values[name], flag.Value.Type())
		if err != nil {
			return fmt.Errorf("%s: %s: %w", path, name, err)
		}
		_, inEnv := env[name]
		if inEnv || s.source[name] == "flag" {
			continue
		}
		if many, ok := flag.Value.(pflag.SliceValue); ok {
			err = many.Replace(list)
			flag.Changed = true
		} else {
			err = s.flags.Set(name, list[0])
		}
		if err != nil {
			return fmt.Errorf("%s: %s: %w", path, name, s.cause(name, err))
		}
		s.source[name] = "file " + path
	}
	return nil
}

// fileSetting returns the flag for a key of a config file.
func (s *Settings) fileSetting(name string) (*pflag.Flag, error) {
	flag := s.flags.Lookup(name)
	if flag == nil || name == fileFlag || name == printFlag || name == "help" {
		return nil, fmt.Errorf("no such setting%s", s.suggest(name, func(n string) string { return n }))
	}
	return flag, nil
}

// FileValue sets a flag once for each argument. It returns the string or list of strings that has
// the same effect in a config file. It fails for an unknown name, and for an argument that the flag
// refuses or that is not one line of text.
func (s *Settings) FileValue(name string, args []string) (any, error) {
	flag, err := s.fileSetting(name)
	if err != nil {
		return nil, err
	}
	for _, arg := range args {
		if !utf8.ValidString(arg) || strings.ContainsFunc(arg, unicode.IsControl) {
			return nil, errors.New("want UTF-8 without line breaks or other control characters")
		}
		if err := s.flags.Set(name, arg); err != nil {
			return nil, s.cause(name, err)
		}
	}
	if list, ok := flag.Value.(pflag.SliceValue); ok {
		return list.GetSlice(), nil
	}
	return flag.Value.String(), nil
}

// cause removes pflag's prefix from a parse error. For a secret flag, it also hides the value.
func (s *Settings) cause(name string, err error) error {
	if s.secret(name) {
		return errors.New("the value is not valid")
	}
	if bad, ok := errors.AsType[*pflag.InvalidValueError](err); ok {
		return fmt.Errorf("%q is not valid: %w", bad.GetValue(), bad.Unwrap())
	}
	return err
}

func (s *Settings) secret(name string) bool {
	f := s.flags.Lookup(name)
	return f != nil && f.Annotations[secretAnnotation] != nil
}

// decode parses a YAML map and rejects duplicate keys.
func decode(b []byte) (map[string]any, error) {
	j, err := yaml.YAMLToJSONStrict(b)
	if err != nil {
		return nil, err
	}
	var values map[string]any
	d := json.NewDecoder(bytes.NewReader(j))
	d.UseNumber()
	if err := d.Decode(&values); err != nil {
		return nil, errors.New("want a map from settings to values")
	}
	return values, nil
}

// flagValues converts a YAML value to strings for a flag of the given pflag type. It rejects a
// value if the YAML parser may have changed its text. For example, a string flag does not accept an
// unquoted "yes" or "0x10", which the parser reads as true or 16.
func flagValues(value any, kind string) ([]string, error) {
	isList := strings.HasSuffix(kind, "Slice") || strings.HasSuffix(kind, "Array")
	if many, ok := value.([]any); ok {
		if !isList {
			return nil, fmt.Errorf("a list, want a %s", kind)
		}
		list := []string{}
		for _, v := range many {
			one, err := flagValue(v, strings.TrimSuffix(strings.TrimSuffix(kind, "Slice"), "Array"))
			if err != nil {
				return nil, err
			}
			list = append(list, one)
		}
		return list, nil
	}
	one, err := flagValue(value, kind)
	if err != nil {
		return nil, err
	}
	if isList {
		return strings.Split(one, ","), nil
	}
	return []string{one}, nil
}

func flagValue(value any, kind string) (string, error) {
	numeric := strings.HasPrefix(kind, "int") || strings.HasPrefix(kind, "uint") || strings.HasPrefix(kind, "float") || kind == "count"
	switch v := value.(type) {
	case string:
		return v, nil
	case bool:
		if kind == "bool" {
			return fmt.Sprint(v), nil
		}
	case json.Number:
		if numeric {
			return v.String(), nil
		}
	case nil:
		return "", errors.New("no value")
	case map[string]any:
		return "", errors.New("a map is not allowed: settings cannot be nested")
	}
	return "", fmt.Errorf("%v is not a %s: put it in quotes to use it literally", value, kind)
}

// suggest returns a "did you mean" hint with the most similar flag name, or "" if none is similar.
func (s *Settings) suggest(name string, show func(string) string) string {
	// Suggest only a name that differs by fewer than four edits. A larger difference is unlikely to
	// be a typo.
	best, distance := "", 4
	s.flags.VisitAll(func(f *pflag.Flag) {
		if d := validation.EditDistance(name, f.Name); d < distance {
			best, distance = f.Name, d
		}
	})
	if best == "" {
		return ""
	}
	return fmt.Sprintf(" (did you mean %s?)", show(best))
}

// PrintRequested reports whether --print-config is set. If so, the caller should call Write and
// exit.
func (s *Settings) PrintRequested() bool { return s.print }

// Source returns the origin of a flag's value: "default", "flag", "file PATH" or "environment
// NAME".
func (s *Settings) Source(flag string) string {
	return cmp.Or(s.source[flag], "default")
}

// Write prints each setting with its value and source, sorted by name. It hides secret values.
func (s *Settings) Write(w io.Writer) error {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	s.flags.VisitAll(func(f *pflag.Flag) {
		if f.Name == printFlag || f.Name == "help" || f.Hidden {
			return
		}
		value := f.Value.String()
		switch {
		case s.secret(f.Name) && value != "":
			value = "(secret)"
		case f.Name == fileFlag:
			value = s.file
		}
		fmt.Fprintf(table, "%s\t%s\t%s\n", f.Name, cmp.Or(value, `""`), s.Source(f.Name))
	})
	return table.Flush()
}
