package manifest

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

func TestQuantitiesComeBackAsKubernetesReturnsThem(t *testing.T) {
	for sent, want := range map[string]string{
		"64Mi": "64Mi", "67108864": "67108864", "1": "1", "1G": "1G", "1000Ki": "1000Ki", "1024k": "1024k", "1.5Gi": "1536Mi", "1000m": "1",
	} {
		objects, err := Decode(fmt.Appendf(nil, `{apiVersion: batch/v1, kind: Job, metadata: {generateName: a-}, spec: {template: {spec: {
restartPolicy: Never, containers: [{name: a, image: a, resources: {limits: {memory: %q, cpu: "2"}}}]}}}}`, sent), "test", Options{})
		if err != nil || objects[0].Failed() {
			t.Fatal(err, objects)
		}
		text, _ := json.Marshal(JobForm.Encode(objects[0].Value))
		want = fmt.Sprintf(`{"cpu":"2","memory":%q}`, want)
		if !strings.Contains(string(text), want) {
			t.Errorf("sent %s, want %s in %s", sent, want, text)
		}
	}
}
