package phrase

import "strings"

// ShortURL returns the end of a URL that tells it from the other targets of its check, such as
// "db1:5432" or "…/cart". all has the URLs of the check. The result is empty if there is only one.
func ShortURL(url string, all []string) string {
	if len(all) < 2 {
		return ""
	}
	shared := url
	for _, other := range all {
		for !strings.HasPrefix(other, shared) {
			shared = shared[:len(shared)-1]
		}
	}
	slash := strings.LastIndex(shared, "/")
	if slash < 0 {
		return url
	}
	if strings.HasSuffix(shared[:slash], ":/") {
		return url[slash+1:]
	}
	return "…" + url[slash:]
}
