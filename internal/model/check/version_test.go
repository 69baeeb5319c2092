package check

import (
	"reflect"
	"slices"
	"strings"
	"testing"
)

// eachSetting sets one field below v at a time, and calls do with its name.
func eachSetting(v reflect.Value, name string, do func(name string)) {
	defer v.SetZero()
	switch v.Kind() {
	case reflect.Struct:
		for field, value := range v.Fields() {
			eachSetting(value, field.Name, do)
		}
		return
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		eachSetting(v.Elem(), name, do)
		return
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		eachSetting(v.Index(0), name, do)
		return
	case reflect.String:
		v.SetString(string(AllAddresses))
	case reflect.Bool:
		v.SetBool(true)
	default:
		v.SetInt(2)
	}
	do(name)
}

func TestEachSettingThatOlderAgentsIgnoreNeedsANewerVersion(t *testing.T) {
	// Version 0 accepts every empty DNS answer, so it needs no AllowEmpty.
	known := strings.Fields(`Period Timeout FailureThreshold SuccessThreshold WarnAfter CertificateWarningDays IPFamily SecretName ServerName
		InsecureSkipVerify Method Name Value Key Body NoRedirects ValidStatusCodes FailIfBodyMatchesRegexp FailIfBodyNotMatchesRegexp Path
		Equals Expect Send StartTLS QueryName QueryType ValidRcodes FailIfNoneMatchesRegexp AllowEmpty Service Command`)
	known = append(known, "Schedule", "TimeZone", "Grace", "Methods") // no agent gets a push check
	check := &Check{Spec: Spec{Targets: []string{"http://shop.test/bücher"}}}
	eachSetting(reflect.ValueOf(&check.Spec.Probe).Elem(), "", func(name string) {
		if got := check.NeededVersion(); (got == 0) != slices.Contains(known, name) {
			t.Errorf("%s needs the version %d", name, got)
		}
	})
	query := &Check{Spec: Spec{Probe: Probe{DNS: &DNS{QueryName: "bücher.test"}}}}
	if query.NeededVersion() == 0 {
		t.Error("an international queryName needs no newer version")
	}
	check.Spec.Targets = append(check.Spec.Targets, "http://bücher.test/")
	if check.NeededVersion() == 0 {
		t.Error("an international name needs no newer version")
	}
}
