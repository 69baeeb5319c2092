package manifest

import "github.com/musterhq/muster/internal/model/spec"

func mapConfigMap(m *Mapper, c *spec.ConfigMap) {
	m.Field("data", &c.Data)
	m.Field("binaryData", &c.Binary)
	m.Field("immutable", &c.Immutable)
}

func mapSecret(m *Mapper, s *spec.Secret) {
	m.Field("data", &s.Data)
	m.Field("type", &s.Type)
	m.Field("immutable", &s.Immutable)
	m.emit(JSON{"type": ""})
	// Only decoding uses stringData. Its values override the values in "data".
	var stringData map[string]string
	m.Field("stringData", &stringData)
	for key, text := range stringData {
		if s.Data == nil {
			s.Data = map[string][]byte{}
		}
		s.Data[key] = []byte(text)
	}
}
