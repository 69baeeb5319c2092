// Package kubeclient reads and writes objects of Kubernetes. It uses client-go's dynamic client and
// pager, because the typed clientset is too large for the binary. Callers declare the few fields
// that they read, or use package core.
//
// Each request has a limit of 64 MiB, and by default of 30 s. It is never retried, and redirects
// are not followed. After a request without a response, the next one gets a new connection. A
// response with a status other than 2xx gives a [StatusError].
// transport.go enforces these rules.
package kubeclient

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/fields"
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
	Events     = Resource{Version: "v1", Resource: "events"}
	Pods       = Resource{Version: "v1", Resource: "pods"}
	Nodes      = Resource{Version: "v1", Resource: "nodes"}
	Secrets    = Resource{Version: "v1", Resource: "secrets"}
	Services   = Resource{Version: "v1", Resource: "services"}
	Leases     = Resource{Group: "coordination.k8s.io", Version: "v1", Resource: "leases"}
	Ingresses  = Resource{Group: "networking.k8s.io", Version: "v1", Resource: "ingresses"}
	Gateways   = Resource{Group: "gateway.networking.k8s.io", Version: "v1", Resource: "gateways"}
	HTTPRoutes = Resource{Group: "gateway.networking.k8s.io", Version: "v1", Resource: "httproutes"}
)

// Client is safe for concurrent use. It reads a service account's token again when the kubelet
// renews it.
type Client struct {
	// Namespace is the namespace of the kubeconfig's context. In a pod without a kubeconfig, it is
	// the pod's namespace.
	Namespace string

	rest    rest.Interface
	dynamic dynamic.Interface
	timeout time.Duration
}

// New makes a client from the file at the path kubeconfig. If the path is "", it tries $KUBECONFIG,
// ~/.kube/config and the pod's service account, as kubectl does. It sends no request.
func New(kubeconfig string) (*Client, error) {
	rules := clientcmd.NewDefaultClientConfigLoadingRules()
	rules.ExplicitPath = kubeconfig
	// Turn off the migration rules. They copy a config file from an old location to ~/.kube/config,
	// and muster must not write to the user's home directory.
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
	return &Client{Namespace: namespace, rest: client, dynamic: dynamic.New(client), timeout: defaultTimeout}, nil
}

// In returns a client for another namespace. Objects without a namespace, such as Nodes, need "".
func (c *Client) In(namespace string) *Client {
	other := *c
	other.Namespace = namespace
	return &other
}

// WithTimeout returns a client with another limit for each request. Each page of a list is a
// request.
func (c *Client) WithTimeout(timeout time.Duration) *Client {
	other := *c
	other.timeout = timeout
	return &other
}

func (c *Client) objects(resource Resource) dynamic.ResourceInterface {
	return c.dynamic.Resource(resource).Namespace(c.Namespace)
}

// Get decodes the JSON of an object in c.Namespace into result.
func (c *Client) Get(ctx context.Context, resource Resource, name string, result any) error {
	_, err := c.GetWithTime(ctx, resource, name, result)
	return err
}

// GetWithTime is like Get, and also returns the server's time, in whole seconds. That is zero if no
// response with a Date has come.
func (c *Client) GetWithTime(ctx context.Context, resource Resource, name string, result any) (time.Time, error) {
	ctx = c.newCall(ctx)
	object, err := c.objects(resource).Get(ctx, name, metav1.GetOptions{})
	if err == nil {
		err = convert(object, result)
	}
	return callOf(ctx).serverTime, requestError(http.MethodGet, pathOf(resource, c.Namespace)+"/"+name, err)
}

// Create adds an object to c.Namespace. The object needs the keys apiVersion and kind.
func (c *Client) Create(ctx context.Context, resource Resource, object map[string]any) error {
	_, err := c.objects(resource).Create(c.newCall(ctx), &unstructured.Unstructured{Object: object}, metav1.CreateOptions{})
	return requestError(http.MethodPost, pathOf(resource, c.Namespace), err)
}

// Patch encodes patch as JSON, and applies it to an object in c.Namespace as a merge patch. Such a
// patch replaces whole lists.
func (c *Client) Patch(ctx context.Context, resource Resource, name string, patch any) error {
	return c.patch(ctx, resource, name, types.MergePatchType, patch)
}

// PatchStatus is like Patch, but sends a strategic merge patch to the subresource "status". It
// merges conditions by their type.
func (c *Client) PatchStatus(ctx context.Context, resource Resource, name string, patch any) error {
	return c.patch(ctx, resource, name, types.StrategicMergePatchType, patch, "status")
}

// patch sends a patch to an object, or to its subresource sub.
func (c *Client) patch(ctx context.Context, resource Resource, name string, format types.PatchType, patch any, sub ...string) error {
	data, err := json.Marshal(patch)
	if err == nil {
		_, err = c.objects(resource).Patch(c.newCall(ctx), name, format, data, metav1.PatchOptions{}, sub...)
	}
	return requestError(http.MethodPatch, path.Join(pathOf(resource, c.Namespace), name, path.Join(sub...)), err)
}

// DeleteOptions are the options of Delete.
type DeleteOptions struct {
	// UID and ResourceVersion are required. If the object has others, the error has the code 409.
	UID, ResourceVersion string
	// Force removes a pod at once, without waiting for its kubelet.
	Force bool
}

// Delete deletes an object in c.Namespace.
func (c *Client) Delete(ctx context.Context, resource Resource, name string, options DeleteOptions) error {
	body := metav1.DeleteOptions{
		Preconditions: &metav1.Preconditions{UID: new(types.UID(options.UID)), ResourceVersion: &options.ResourceVersion},
	}
	if options.Force {
		body.GracePeriodSeconds = new(int64(0))
	}
	err := c.objects(resource).Delete(c.newCall(ctx), name, body)
	return requestError(http.MethodDelete, pathOf(resource, c.Namespace)+"/"+name, err)
}

// CheckAPI asks whether the server has the API group and version of a resource. If it does not, the
// error has the code 404. Every user may ask this, even without rights for the resource.
func (c *Client) CheckAPI(ctx context.Context, resource Resource) error {
	err := c.rest.Get().AbsPath(apiPath(resource)).Do(c.newCall(ctx)).Error()
	return requestError(http.MethodGet, apiPath(resource), err)
}

// List returns all objects in a namespace that match the label selector. The namespace and the
// selector may be "", which matches all objects. List reads pages of 100 objects, and at most 64
// MiB in all. If one page fails, it returns no objects. A namespace that does not exist gives an
// empty list, and no error.
func List[T any](ctx context.Context, c *Client, resource Resource, namespace, selector string) ([]T, error) {
	return list[T](ctx, c, resource, namespace, metav1.ListOptions{LabelSelector: selector})
}

// ListCached is like List, but returns the objects of all namespaces in which a field such as
// "spec.nodeName" has a value. The API server answers from the index of its cache, which is cheap
// but may lag.
func ListCached[T any](ctx context.Context, c *Client, resource Resource, field, value string) ([]T, error) {
	selector := fields.OneTermEqualSelector(field, value).String()
	return list[T](ctx, c, resource, "", metav1.ListOptions{FieldSelector: selector, ResourceVersion: "0"})
}

func list[T any](ctx context.Context, c *Client, resource Resource, namespace string, options metav1.ListOptions) ([]T, error) {
	pages := pager.New(func(ctx context.Context, options metav1.ListOptions) (runtime.Object, error) {
		page, err := c.dynamic.Resource(resource).Namespace(namespace).List(ctx, options)
		if err != nil && !runtime.IsMissingKind(err) {
			return nil, err
		}
		// Check that the response is really a list. The dynamic client treats any other object as
		// an empty list, and callers would then think that all objects are gone.
		if err != nil || !strings.HasSuffix(page.GetKind(), "List") {
			return nil, errors.New("the response is not a list")
		}
		return page, nil
	})
	// The dynamic client decodes whole objects into maps, which need many times the memory of their
	// JSON, and a Node can have 20 KiB.
	// So use small pages, and queue none. At most two are then in memory: one is fetched while the
	// other is converted.
	pages.PageSize = 100
	pages.PageBufferSize = 0
	var items []T
	err := pages.EachListItem(c.newCall(ctx), options, func(object runtime.Object) error {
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
	// Replace client-go's error for a missing kind. It quotes the whole response, which may be the
	// data of a Secret.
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

// pathOf returns the path of a resource's objects in a namespace, or in all namespaces if namespace
// is "".
func pathOf(resource Resource, namespace string) string {
	if namespace == "" {
		return path.Join(apiPath(resource), resource.Resource)
	}
	return path.Join(apiPath(resource), "namespaces", namespace, resource.Resource)
}
