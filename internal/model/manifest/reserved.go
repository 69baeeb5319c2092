package manifest

import (
	"fmt"
	"strings"

	"k8s.io/apimachinery/pkg/api/resource"
)

// ParseReserved parses the entries of the kubelet's --system-reserved, such as "memory=1Gi". The
// keys of the result are "cpu" (in thousandths of a core), "memory" (in bytes) and "pid". Other
// names, duplicates and negative amounts are errors.
func ParseReserved(entries []string) (map[string]int64, error) {
	amounts := map[string]int64{}
	for _, entry := range entries {
		name, text, _ := strings.Cut(entry, "=")
		scale, known := map[string]resource.Scale{"cpu": resource.Milli, "memory": 0, "pid": 0}[name]
		q, err := resource.ParseQuantity(text)
		if _, twice := amounts[name]; twice || !known || err != nil || q.Sign() < 0 || q.CmpInt64(maxMemory) > 0 {
			return nil, fmt.Errorf("%s: want cpu, memory or pid, each at most once, with an amount from 0 to 1Pi, such as memory=1Gi", entry)
		}
		amounts[name] = q.ScaledValue(scale)
	}
	return amounts, nil
}
