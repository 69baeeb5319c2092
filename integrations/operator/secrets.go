package operator

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"time"

	"go.yaml.in/yaml/v2"
	"google.golang.org/protobuf/types/known/durationpb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/integrations/kubeclient"
	"github.com/musterhq/muster/integrations/operator/failover"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/identity"
)

// These constants are keys in the data of the operator's Secrets. tokenKey is the key of a token.
// configKey is the key of a client config.
const tokenKey, configKey = "token", "client.yaml"

// certificateKey and privateKeyKey repeat the credentials of a client config in PEM, for programs
// such as Prometheus.
const certificateKey, privateKeyKey = "tls.crt", "tls.key"

// tokenTTL and tokenUses are the limits of a join token of the operator. They are the highest that
// the API allows.
const tokenTTL, tokenUses = identity.MaxTokenTTL, identity.MaxTokenUses

// listInterval is how long the list of tokens is cached. The list is cached because each ListTokens
// call adds a line to the audit log.
const listInterval = 10 * time.Minute

// secretData is the content of a Secret. In a patch, a nil value removes its key.
type secretData = map[string][]byte

// editSecret reads a Secret in the pod's namespace, and passes its data to the callback. It then
// patches the Secret with the keys that the callback returns. It fails if the Secret is missing, or
// has changed since it was read.
func editSecret(ctx context.Context, api *kubeclient.Client, name string, edit func(secretData) (secretData, error)) (err error) {
	var secret struct {
		Metadata struct {
			ResourceVersion string `json:"resourceVersion"`
		} `json:"metadata"`
		Data secretData `json:"data"`
	}
	if err := api.Get(ctx, kubeclient.Secrets, name, &secret); err != nil {
		return err
	}
	if secret.Data, err = edit(secret.Data); err != nil || len(secret.Data) == 0 {
		return err
	}
	return api.Patch(ctx, kubeclient.Secrets, name, secret)
}

// renewSecrets replaces the tokens and client configs that are missing, invalid or old. It does not
// revoke the previous ones, because Kubernetes delivers a changed Secret to pods only after a
// delay.
func (op *operator) renewSecrets(ctx context.Context) error {
	err := errors.Join(
		op.renewToken(ctx, "coordinator", &musterv1.CreateTokenRequest{Role: musterv1.Role_ROLE_COORDINATOR}),
		op.renewToken(ctx, "outpost", &musterv1.CreateTokenRequest{
			Role: musterv1.Role_ROLE_OUTPOST, Ephemeral: true, Labels: map[string]string{failover.OwnerLabel: op.Name},
		}))
	for client, role := range op.Clients {
		err = errors.Join(err, op.renewConfig(ctx, op.Name+"-"+client, role))
	}
	return err
}

// renewToken keeps a usable join token in the Secret "NAME-SUFFIX". It replaces the token if the
// token is missing, invalid, or more than half used up (see isFreshToken).
func (op *operator) renewToken(ctx context.Context, suffix string, req *musterv1.CreateTokenRequest) error {
	name := op.Name + "-" + suffix
	return editSecret(ctx, op.Kube, name, func(data secretData) (secretData, error) {
		stored := string(data[tokenKey])
		if !op.isFreshToken(stored) || time.Since(op.listed) > listInterval {
			list, err := op.muster.Cluster.ListTokens(ctx, &musterv1.ListTokensRequest{})
			if err != nil {
				return nil, err
			}
			op.tokens, op.listed = list.GetTokens(), time.Now()
		}
		if op.isFreshToken(stored) {
			return nil, nil
		}
		op.Log.Info("renewing a token", "secret", name)
		if !op.isFreshToken(op.created[name]) {
			req.Ttl, req.Uses = durationpb.New(tokenTTL), tokenUses
			resp, err := op.muster.Cluster.CreateToken(ctx, req)
			if err != nil {
				return nil, err
			}
			op.created[name] = resp.GetToken()
		}
		return secretData{tokenKey: []byte(op.created[name])}, nil
	})
}

// isFreshToken reports whether a token can stay in use. It must be in op.tokens and be from the
// current CA. More than half of its lifetime and more than half of its uses must be left.
func (op *operator) isFreshToken(text string) bool {
	// If the text is not a token, CAHash is empty, and the comparison below fails.
	token, _ := identity.ParseToken(text)
	// ParseCA can't fail, because the client has already parsed the same CA.
	ca, _ := op.muster.Target.ParseCA()
	return token.CAHash == identity.CAHash(ca) && slices.ContainsFunc(op.tokens, func(t *musterv1.Token) bool {
		return t.GetId() == token.ID && t.GetUsesLeft() > tokenUses/2 && time.Until(t.GetExpireTime().AsTime()) > tokenTTL/2
	})
}

// renewConfig keeps a working client config in the named Secret, and replaces the config before it
// expires. For the role viewer, it also adds a random token for "muster ui --token-file". That
// token is never replaced.
func (op *operator) renewConfig(ctx context.Context, name, role string) error {
	return editSecret(ctx, op.Kube, name, func(data secretData) (secretData, error) {
		changes := secretData{}
		if role == string(identity.RoleViewer) && data[tokenKey] == nil {
			changes[tokenKey] = []byte(rand.Text())
		}
		if data[certificateKey] != nil && op.isFreshConfig(ctx, data[configKey]) {
			return changes, nil
		}
		op.Log.Info("renewing a client config", "secret", name)
		issued, err := op.muster.IssueContext(ctx, role, name)
		issued.Server, issued.Coordinators = op.Server, nil
		// Marshal never fails for a client config.
		changes[configKey], _ = yaml.Marshal(clientconfig.Config{Contexts: []clientconfig.Context{issued}})
		changes[certificateKey], changes[privateKeyKey] = []byte(issued.Certificate), []byte(issued.Key)
		return changes, err
	})
}

// isFreshConfig reports whether a client config is from the current CA, has a third of its lifetime
// left, and works.
func (op *operator) isFreshConfig(ctx context.Context, text []byte) bool {
	var conf clientconfig.Config
	// If the text is invalid, conf has no context, and target.TLS fails below.
	_ = yaml.Unmarshal(text, &conf)
	target, _ := conf.Context("")
	tlsConfig, err := target.TLS()
	if err != nil || target.CA != op.muster.Target.CA || target.Server != op.Server {
		return false
	}
	if cert, _ := tlsConfig.GetClientCertificate(nil); time.Now().After(identity.RenewAt(cert)) {
		return false
	}
	target.Server = op.muster.Target.Server
	c, err := object.Dial(target)
	if err != nil {
		return false
	}
	defer c.Close()
	_, err = c.Coordinators.ListCoordinators(ctx, &musterv1.ListCoordinatorsRequest{})
	return err == nil
}
