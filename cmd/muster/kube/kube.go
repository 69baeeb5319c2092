// Package kube reads and patches objects of Kubernetes. It uses client-go's dynamic client and pager, because the typed clientset is
// too large for the binary. Callers declare the few fields that they read.
//
// Each request has a limit of 30 s and 64 MiB. It is never retried, and redirects are not followed. A response with a status other
// than 2xx gives a [StatusError]. transport.go enforces these rules.
package kube

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/pager"
)

// Resource names a type of object by its API group, version and plural name.
type Resource = schema.GroupVersionResource

// The resources that muster uses.
var (
	Nodes      = Resource{Version: "v1", Resource: "nodes"}
	Secrets    = Resource{Version: "v1", Resource: "secrets"}
	Services   = Resource{Version: "v1", Resource: "services"}
	Ingresses  = Resource{Group: "networking.k8s.io", Version: "v1", Resource: "ingresses"}
	Gateways   = Resource{Group: "gateway.networking.k8s.io", Version: "v1", Resource: "gateways"}
	HTTPRoutes = Resource{Group: "gateway.networking.k8s.io", Version: "v1", Resource: "httproutes"}
)

// Client is safe for concurrent use. It reads a service account's token again when the kubelet renews it.
type Client struct {
	// Namespace is the namespace of the kubeconfig's context. In a pod without a kubeconfig, it is the pod's namespace.
	Namespace string

	rest    rest.Interface
	dynamic dynamic.Interface
}

// New makes a client from the file at the path kubeconfig. If the path is "", it tries $KUBECONFIG, ~/.kube/config and the pod's service
// account, as kubectl does. It sends no request.
func New(kubeconfig string) (*Client, error) {
	rules := clientcmd.NewDefaultClientConfigLoadingRules()
	rules.ExplicitPath = kubeconfig
	// Turn off the migration rules. They copy a config file from an old location to ~/.kube/config, and muster
	// must not write to the user's home directory.
	rules.MigrationRules = nil
	loader := clientcmd.NewNonInteractiveDeferredLoadingClientConfig(rules, nil)
	cfg, err := loader.ClientConfig()
	if clientcmd.IsEmptyConfig(err) {
		return nil, errors.New("found no kubeconfig with a current context, and no service account of a pod")
	}
	if err != nil {
		return nil, fmt.Errorf("read kubeconfig: %w", err)
	}
	namespace, _, err := loader.Namespace()
	if err != nil {
		return nil, fmt.Errorf("read kubeconfig: %w", err)
	}
	client, err := newRESTClient(cfg)
	if err != nil {
		return nil, fmt.Errorf("read kubeconfig: %w", err)
	}
	return &Client{Namespace: namespace, rest: client, dynamic: dynamic.New(client)}, nil
}

// Get decodes the JSON of an object in c.Namespace into result.
func (c *Client) Get(ctx context.Context, resource Resource, name string, result any) error {
	object, err := c.dynamic.Resource(resource).Namespace(c.Namespace).Get(withByteLimit(ctx), name, metav1.GetOptions{})
	if err == nil {
		err = convert(object, result)
	}
	return requestError(http.MethodGet, pathOf(resource, c.Namespace)+"/"+name, err)
}

// Patch encodes patch as JSON, and applies it to an object in c.Namespace as a merge patch.
func (c *Client) Patch(ctx context.Context, resource Resource, name string, patch any) error {
	data, err := json.Marshal(patch)
	if err == nil {
		objects := c.dynamic.Resource(resource).Namespace(c.Namespace)
		_, err = objects.Patch(withByteLimit(ctx), name, types.MergePatchType, data, metav1.PatchOptions{})
	}
	return requestError(http.MethodPatch, pathOf(resource, c.Namespace)+"/"+name, err)
}

// CheckAPI asks whether the server has the API group and version of a resource. If it does not, the error has the code 404. Every
// user may ask this, even without rights for the resource.
func (c *Client) CheckAPI(ctx context.Context, resource Resource) error {
	err := c.rest.Get().AbsPath(apiPath(resource)).Do(withByteLimit(ctx)).Error()
	return requestError(http.MethodGet, apiPath(resource), err)
}

// List returns all objects in a namespace that match the label selector. The namespace and the selector may be "", which matches all
// objects. List reads pages of 100 objects, and at most 64 MiB in all. If one page fails, it returns no objects. A namespace that does
// not exist gives an empty list, and no error.
func List[T any](ctx context.Context, c *Client, resource Resource, namespace, selector string) ([]T, error) {
	pages := pager.New(func(ctx context.Context, options metav1.ListOptions) (runtime.Object, error) {
		page, err := c.dynamic.Resource(resource).Namespace(namespace).List(ctx, options)
		if err != nil && !runtime.IsMissingKind(err) {
			return nil, err
		}
		// Check that the response is really a list. The dynamic client treats any other object as an empty list, and callers
		// would then think that all objects are gone.
		if err != nil || !strings.HasSuffix(page.GetKind(), "List") {
			return nil, errors.New("the response is not a list")
		}
		return page, nil
	})
	// The dynamic client decodes whole objects into maps, which need many times the memory of their JSON, and a Node can have 20 KiB.
	// So use small pages, and queue none. At most two are then in memory: one is fetched while the other is converted.
	pages.PageSize = 100
	pages.PageBufferSize = 0
	var items []T
	err := pages.EachListItem(withByteLimit(ctx), metav1.ListOptions{LabelSelector: selector}, func(object runtime.Object) error {
		var item T
		if err := convert(object, &item); err != nil {
			return err
		}
		items = append(items, item)
		return nil
	})
	if err != nil {
		return nil, requestError("list", pathOf(resource, namespace), err)
	}
	return items, nil
}

// convert stores the fields of an unstructured object in result, by the rules of encoding/json.
func convert(object runtime.Object, result any) error {
	data, err := json.Marshal(object)
	if err != nil {
		return err
	}
	return json.Unmarshal(data, result)
}

// requestError adds the verb and the path of a request to its error. It returns nil if err is nil.
func requestError(verb, path string, err error) error {
	if err == nil {
		return nil
	}
	// Unwrap a url.Error. Its text contains the URL, so the path would appear twice in the message.
	if urlErr, ok := errors.AsType[*url.Error](err); ok {
		err = urlErr.Err
	}
	// Replace client-go's error for a missing kind. It quotes the whole response, which may be the data of a Secret.
	if runtime.IsMissingKind(err) {
		err = errors.New("the response is not an object")
	}
	return fmt.Errorf("%s %s: %w", verb, path, err)
}

// apiPath returns the path of a resource's API, such as "/api/v1" or "/apis/networking.k8s.io/v1".
func apiPath(resource Resource) string {
	if resource.Group == "" {
		return "/api/" + resource.Version
	}
	return path.Join("/apis", resource.Group, resource.Version)
}

// pathOf returns the path of a resource's objects in a namespace, or in all namespaces if namespace is "".
func pathOf(resource Resource, namespace string) string {
	if namespace == "" {
		return path.Join(apiPath(resource), resource.Resource)
	}
	return path.Join(apiPath(resource), "namespaces", namespace, resource.Resource)
}
