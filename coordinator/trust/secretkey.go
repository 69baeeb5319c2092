package trust

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/musterhq/muster/internal/sys/atomicfile"
)

// SecretKeyFile is the file in a coordinator's data directory that contains the encryption key for
// Secrets, as 64 hex digits.
const SecretKeyFile = "secrets.key"

// SecretKey encrypts Secrets with AES-256-GCM. The key is kept outside the store, so a snapshot or
// an etcd disk does not reveal Secrets.
type SecretKey struct {
	id   string
	aead cipher.AEAD
	path string
	// unsaved is the text of a new key that is not on disk yet.
	unsaved []byte
}

// LoadSecretKey reads the key from a data directory, and creates it if it is missing.
func LoadSecretKey(dir string) (*SecretKey, error) {
	k, err := FindSecretKey(dir)
	if err != nil {
		return nil, err
	}
	return k, k.Save()
}

// FindSecretKey reads the key from a data directory. If the file is missing, it generates a key in
// memory. The caller must then call Save before it encrypts anything.
func FindSecretKey(dir string) (*SecretKey, error) {
	path := filepath.Join(dir, SecretKeyFile)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		key := make([]byte, 32)
		_, _ = rand.Read(key) // never fails
		return newSecretKey(path, key, []byte(hex.EncodeToString(key)+"\n"))
	}
	if err != nil {
		return nil, fmt.Errorf("read the encryption key for Secrets: %w", err)
	}
	key, err := hex.DecodeString(strings.TrimSpace(string(text)))
	if err != nil || len(key) != 32 {
		return nil, fmt.Errorf("encryption key for Secrets: %s: want 64 hex digits", path)
	}
	return newSecretKey(path, key, nil)
}

func newSecretKey(path string, key, unsaved []byte) (*SecretKey, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	aead, err := cipher.NewGCM(block)
	if err != nil {
		return nil, err
	}
	sum := sha256.Sum256(key)
	return &SecretKey{id: hex.EncodeToString(sum[:4]), aead: aead, path: path, unsaved: unsaved}, nil
}

// Path returns the path of the key file.
func (k *SecretKey) Path() string { return k.path }

// New reports whether the key still has to be saved.
func (k *SecretKey) New() bool { return k.unsaved != nil }

// Save writes a new key to disk and syncs it. It does nothing if the key is already saved.
func (k *SecretKey) Save() error {
	if !k.New() {
		return nil
	}
	if err := atomicfile.WriteDurable(k.path, k.unsaved, 0o600); err != nil {
		return fmt.Errorf("save the encryption key for Secrets: %w", err)
	}
	k.unsaved = nil
	return nil
}

// Seal encrypts a Secret. The parameter path is the Secret's key in the store. Open can decrypt the
// result only with the same path.
func (k *SecretKey) Seal(path string, plain []byte) (sealed []byte, keyID string, err error) {
	nonce := make([]byte, k.aead.NonceSize())
	if _, err := rand.Read(nonce); err != nil {
		return nil, "", err
	}
	return k.aead.Seal(nonce, nonce, plain, []byte(path)), k.id, nil
}

// Open is the inverse of Seal.
func (k *SecretKey) Open(path, keyID string, sealed []byte) ([]byte, error) {
	if keyID != k.id {
		return nil, fmt.Errorf("it is encrypted with the key %s, and %s of this coordinator has the key %s", keyID, SecretKeyFile, k.id)
	}
	n := k.aead.NonceSize()
	if len(sealed) < n {
		return nil, errors.New("it is damaged")
	}
	plain, err := k.aead.Open(nil, sealed[:n], sealed[n:], []byte(path))
	if err != nil {
		return nil, errors.New("it is damaged, or was copied from another key in the store")
	}
	return plain, nil
}
