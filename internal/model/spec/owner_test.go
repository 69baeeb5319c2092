package spec

import "testing"

func TestAPodOfAnUnknownOwnerIsTreatedLikeABarePod(t *testing.T) {
	bare, owned := &Pod{Spec: &PodSpec{}}, &Pod{Spec: &PodSpec{}, Meta: Meta{Owner: &OwnerRef{Kind: "FromANewerVersion"}}}
	if owned.FailoverClass() != Fenced || owned.OwnerRules() != bare.OwnerRules() {
		t.Errorf("class %s, rules %+v; want %s, %+v", owned.FailoverClass(), owned.OwnerRules(), Fenced, bare.OwnerRules())
	}
}
