package wire

import (
	"errors"
	"fmt"
	"maps"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

// SecretToProto converts a Secret without encrypting it. If the field s.Unreadable is set, its text
// is put into the annotation spec.AnnotationUnreadable.
func SecretToProto(s *spec.Secret) *musterv1.Secret {
	pb := enc.secret(s)
	if s.Unreadable != "" {
		pb.Meta.Annotations = maps.Clone(pb.GetMeta().GetAnnotations())
		if pb.Meta.Annotations == nil {
			pb.Meta.Annotations = map[string]string{}
		}
		pb.Meta.Annotations[spec.AnnotationUnreadable] = s.Unreadable
	}
	return pb
}

var errNoKey = errors.New("there is no key to decrypt it with")

// Sealer encrypts and decrypts Secrets for the store. Seal encrypts, and Open decrypts. The path
// identifies the Secret, and must be the same in both calls.
type Sealer interface {
	Seal(path string, plain []byte) (sealed []byte, keyID string, err error)
	Open(path, keyID string, sealed []byte) ([]byte, error)
}

func sealPath(m spec.Meta) string { return "secrets/" + m.Namespace + "/" + m.Name }

// seal returns the encrypted form in which a Secret is stored.
func (c Codec) seal(s *spec.Secret) (*musterv1.SealedSecret, error) {
	if c.Secrets == nil {
		return nil, fmt.Errorf("secret %s: there is no key to encrypt it with", s.Key())
	}
	if s.Unreadable != "" {
		return nil, fmt.Errorf("secret %s: refusing to overwrite data that could not be decrypted", s.Key())
	}
	pb := SecretToProto(s)
	pb.Meta = nil
	plain, err := deterministic.Marshal(pb)
	if err != nil {
		return nil, err
	}
	sealed, id, err := c.Secrets.Seal(sealPath(s.Meta), plain)
	if err != nil {
		return nil, fmt.Errorf("encrypt secret %s: %w", s.Key(), err)
	}
	return &musterv1.SealedSecret{Meta: MetaToProto(s.Meta), Type: s.Type, Sealed: sealed, KeyId: id}, nil
}

// unseal decrypts a stored Secret. If the encryption key is missing or wrong, it sets the Secret's
// Unreadable field and returns no error. The rest of the store can then still be loaded.
func (c Codec) unseal(pb *musterv1.SealedSecret) (*spec.Secret, error) {
	meta, err := MetaFromProto(pb.GetMeta())
	if err != nil {
		return nil, err
	}
	err = errNoKey
	var plain []byte
	if c.Secrets != nil {
		plain, err = c.Secrets.Open(sealPath(meta), pb.GetKeyId(), pb.GetSealed())
	}
	if err != nil {
		return &spec.Secret{Meta: meta, Type: pb.GetType(), Unreadable: err.Error()}, nil
	}
	out, err := decode(plain, &musterv1.Secret{}, SecretFromProto)
	if err != nil {
		return nil, err
	}
	s := out.(*spec.Secret)
	s.Meta = meta
	return s, nil
}
