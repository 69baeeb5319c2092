package cli

import "strings"

// ParseLabels converts the values of the flag --labels.
func ParseLabels(pairs []string) (map[string]string, error) {
	labels := map[string]string{}
	for _, l := range pairs {
		k, v, ok := strings.Cut(l, "=")
		if !ok || k == "" {
			return nil, Usagef("--labels %s: want k=v", l)
		}
		if _, twice := labels[k]; twice {
			return nil, Usagef("--labels: duplicate key %s", k)
		}
		labels[k] = v
	}
	return labels, nil
}
