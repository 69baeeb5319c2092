package check

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/storedtest"
)

// eachSetting sets one field below v at a time, and calls do with the names of the fields that lead
// to it.
func eachSetting(v reflect.Value, path []string, do func(path []string)) {
	defer v.SetZero()
	switch v.Kind() {
	case reflect.Struct:
		for field, value := range v.Fields() {
			eachSetting(value, append(path, field.Name), do)
		}
		return
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		eachSetting(v.Elem(), path, do)
		return
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		eachSetting(v.Index(0), path, do)
		return
	case reflect.Map:
		v.Set(reflect.ValueOf(map[string]string{"a": "b"}))
	case reflect.String:
		v.SetString(string(ExitCodesCommand))
	case reflect.Bool:
		v.SetBool(true)
	default:
		v.SetInt(2)
	}
	do(path)
}

// An older agent would ignore a new setting. So raise Version and extend NewestSetting, before you
// add the setting to versions.txt.
func TestEachSettingNeedsItsStoredVersion(t *testing.T) {
	var check Check
	var lines []byte
	eachSetting(reflect.ValueOf(&check.Spec.Probe).Elem(), nil, func(path []string) {
		setting := strings.Join(path, ".")
		if check.NeededVersion() > Version {
			t.Errorf("%s needs the version %d, but agents report %d", setting, check.NeededVersion(), Version)
		}
		lines = fmt.Appendln(lines, setting, check.NeededVersion())
	})
	storedtest.Equal(t, "versions.txt", lines)
}

// An agent of 0.1.0 would take the end of the handshake for a failed login.
func TestCertificateOnlyNeedsANewerAgentForADatabase(t *testing.T) {
	check := Check{Spec: Spec{Probe: Probe{TLS: &TLS{CertificateOnly: true}, Database: &Database{TLS: true}}}}
	if got := check.NeededVersion(); got != 3 {
		t.Errorf("got the version %d, want 3", got)
	}
}
