package api

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

// errObsolete is a result of resource.makeRoom. The client gets its text as a warning.
var errObsolete = errors.New("not stored, because it has ended, and newer ones need the room")

// resource implements the standard API methods for one kind of object. The optional fields add
// behaviour that is specific to the kind.
type resource struct {
	*API
	kind *kind.Kind

	// warn returns warnings that depend on the state of the cluster.
	warn func(spec.Object) []validation.FieldError
	// keepsSpec reports whether an update leaves the stored spec unchanged. Validation errors in
	// that spec then become warnings, because an earlier version of muster has accepted the spec.
	keepsSpec func(spec.Object) bool
	// authorize returns an error unless the caller may make a change that its role allows only in
	// part. For a new object, old is nil. For a deletion, object is nil. The write succeeds only if
	// old is still the stored version. It is also called in a dry run.
	authorize func(ctx context.Context, old, object spec.Object) error
	// makeRoom returns the objects that are deleted together with the creation of a new one. It
	// returns errObsolete if the new object is not worth their room. It is also called in a dry
	// run.
	makeRoom func(ctx context.Context, req kind.Request, object spec.Object) ([]spec.ObjectName, error)
	// beforeWrite may modify a validated object before it is stored. It is also called in a dry
	// run. For a new object, old is nil.
	beforeWrite func(req kind.Request, old, object spec.Object, resp *kind.Response)
	// afterWrite adds data to the response after a successful Create or Update. It is also called
	// in a dry run. For a new object, old is nil.
	afterWrite func(req kind.Request, old, object spec.Object, resp *kind.Response)
	// room returns how much an object adds to a limited count, and how much is left. warn must
	// refuse an object that does not fit. room and quota are set together.
	room  func(spec.Object) (need, left int)
	quota *quota
	// reserve fills in values that the cluster allocates, such as a Service's IP address. The
	// returned function is called with the result of the write.
	reserve func(spec.Object) (done func(error), err error)
	// deletion customizes how an object is deleted. It returns the writes to commit and the object
	// to send to the client. By default, the object's record is simply removed.
	deletion func(old spec.Object) ([]store.Write, spec.Object)

	// withStatus converts an object to a proto message and adds its status. It replaces
	// Kind.ToProto for kinds whose status is not stored in the object.
	withStatus func(*store.View, spec.Object) kind.Message
	// withStatusSince is for a list request whose filter has the field "since". It returns a
	// function that replaces withStatus.
	withStatusSince func(time.Duration) func(*store.View, spec.Object) kind.Message
	// statusFamilies lists the types of store records that withStatus reads.
	statusFamilies []store.Family
	// statusInMemory means that the status can change without a write to the store.
	statusInMemory bool
	// affected returns the objects that a change in the store may affect. By default, this is only
	// the object with the same name as the changed record.
	affected func(*store.View, store.Change) []spec.ObjectName
}

func (r *resource) handlers() kind.Handlers {
	h := kind.Handlers{Get: r.get, List: r.list, Watch: r.watch, Create: r.create, Update: r.update, Delete: r.delete}
	if r.authorize != nil || r.makeRoom != nil {
		h.Create = r.serializeLimited(h.Create)
		h.Update = r.serializeLimited(h.Update)
	}
	return h
}

// serializeLimited returns a handler that runs the calls of responders, and all calls for a kind
// with makeRoom, one after the other.
// Their limits count the stored objects, so concurrent calls could exceed a limit together.
func (r *resource) serializeLimited(handle kind.Handler) kind.Handler {
	return func(ctx context.Context, req kind.Request) (kind.Response, error) {
		if !isResponder(ctx) && r.makeRoom == nil {
			return handle(ctx, req)
		}
		select {
		case r.limitedSlot <- struct{}{}:
			defer func() { <-r.limitedSlot }()
			return handle(ctx, req)
		case <-ctx.Done():
			return kind.Response{}, ctx.Err()
		}
	}
}

// authorizeChange calls r.authorize, if the kind has that function.
func (r *resource) authorizeChange(ctx context.Context, old, object spec.Object) error {
	if r.authorize == nil {
		return nil
	}
	return r.authorize(ctx, old, object)
}

func (r *resource) family() store.Family { return store.Family(r.kind.Family) }

// namespace returns the namespace from a request, or "" if the kind is cluster-wide.
func (r *resource) namespace(requested string) string {
	if !r.kind.Namespaced {
		return ""
	}
	return requested
}

func (r *resource) key(n spec.ObjectName) store.Key {
	return store.Key{Family: r.family(), Namespace: r.namespace(n.Namespace), Name: n.Name}
}

// describe names an object for an error message, such as "pod default/web" or "node n1".
func (r *resource) describe(n spec.ObjectName) string {
	if !r.kind.Namespaced {
		return r.kind.Singular() + " " + n.Name
	}
	return r.kind.Singular() + " " + n.String()
}

// toProto returns an object as clients see it. revision is the revision at which the object was
// last stored.
func (r *resource) toProto(v *store.View, object spec.Object, revision int64) (pb kind.Message) {
	if r.withStatus != nil {
		pb = r.withStatus(v, object)
		revision = max(revision, pb.GetMeta().GetRevision())
	} else {
		pb = r.kind.ToProto(object)
	}
	pb.GetMeta().Revision = revision
	return pb
}

func (r *resource) get(_ context.Context, req kind.Request) (resp kind.Response, err error) {
	name, err := objectName(req.Namespace, req.Name)
	if err != nil {
		return resp, err
	}
	v := r.deps.Cache.View()
	object, revision, ok := store.Get[spec.Object](v, r.key(name))
	if !ok {
		return resp, fmt.Errorf("%s: %w", r.describe(name), store.ErrNotFound)
	}
	return kind.Response{Object: r.toProto(v, object, revision)}, nil
}

// matchesName reports whether n matches req.Namespace and req.Name. An empty field matches
// everything.
func matchesName(req kind.Request, n spec.ObjectName) bool {
	namespaceMatches := req.Namespace == "" || req.Namespace == n.Namespace
	nameMatches := req.Name == "" || req.Name == n.Name
	return namespaceMatches && nameMatches
}

// metaMatcher returns a function that reports whether an object matches the request's namespace,
// name and label selector.
func metaMatcher(req kind.Request) (func(*spec.Meta) bool, error) {
	sel, err := selector(req.LabelSelector)
	return func(m *spec.Meta) bool { return matchesName(req, m.Key()) && sel.Matches(m.Labels) }, err
}

// scan returns the records of the matching objects in a range, sorted by namespace and name.
func (r *resource) scan(keys ordered.Range, match func(*spec.Meta) bool) (iter.Seq2[string, *store.Record], *store.View) {
	return r.orders.byName[r.kind].scan(keys, func(rec *store.Record) bool { return match(rec.Value.(spec.Object).ObjectMeta()) })
}

// names returns the sorted names of the matching objects in a namespace, or in all for "".
func (r *resource) names(namespace string, match func(*spec.Meta) bool) (names []spec.ObjectName) {
	records, _ := r.scan(ordered.Range{Prefix: ordered.Prefix(namespace)}, match)
	for _, rec := range records {
		names = append(names, rec.Key.ObjectName())
	}
	return names
}

func (r *resource) list(_ context.Context, req kind.Request) (resp kind.Response, err error) {
	req.Namespace = r.namespace(req.Namespace)
	match, err := metaMatcher(req)
	if err != nil {
		return resp, err
	}
	since, err := parseDuration("filter.since", req.Since, maxUptimeRange)
	if err != nil {
		return resp, err
	}
	if since > 0 {
		r = new(*r)
		r.withStatus = r.withStatusSince(since)
	}
	p, err := parsePaging(req.PageSize, req.PageToken)
	if err != nil {
		return resp, err
	}
	records, v := r.scan(p.remaining(req.Namespace, req.Name), match)
	resp.Revision = v.Revision()
	resp.Objects, resp.NextPageToken = page(p, records, func(rec *store.Record) kind.Message {
		return r.toProto(v, rec.Value.(spec.Object), rec.Revision)
	})
	return resp, nil
}

func (r *resource) watch(ctx context.Context, req kind.Request, send func(kind.Response) error) error {
	req.Namespace = r.namespace(req.Namespace)
	match, err := metaMatcher(req)
	if err != nil {
		return err
	}
	if req.Since != nil {
		return invalid("filter.since", "only a list has it")
	}
	w := watcher{
		kind: r.kind, families: append([]store.Family{r.family()}, r.statusFamilies...),
		all: func() []spec.ObjectName { return r.names(req.Namespace, match) },
		lookup: func(v *store.View, name spec.ObjectName, changed time.Time) *version {
			object, revision, ok := store.Get[spec.Object](v, r.key(name))
			if !ok || !match(object.ObjectMeta()) {
				return nil
			}
			needed := freshness{revision: v.Revision()}
			if r.statusInMemory {
				needed = freshness{revision: revision, time: changed}
			}
			return r.versions[r.kind].get(name, needed, func() kind.Message { return r.toProto(v, object, revision) })
		},
	}
	if r.affected != nil {
		w.affected = func(v *store.View, c store.Change, _ sentObjects) []spec.ObjectName { return r.affected(v, c) }
	}
	return w.run(ctx, r.deps.Cache, req, send)
}

// admit converts an object that a client has sent. It clears the fields that only the server may
// set, applies defaults, and validates the object.
func (r *resource) admit(pb kind.Message) (object spec.Object, warnings []validation.FieldError, err error) {
	if pb == nil {
		return nil, nil, invalid(r.kind.ObjectField(), "required")
	}
	if object, err = r.kind.FromProto(pb); err != nil {
		return nil, nil, invalid(r.kind.ObjectField(), err.Error())
	}
	m := object.ObjectMeta()
	*m = spec.Meta{
		Namespace: r.namespace(m.Namespace), Name: m.Name, GenerateName: m.GenerateName, UID: m.UID, Labels: m.Labels,
		Annotations: m.Annotations, Quantities: m.Quantities,
	}
	errs := r.kind.Admit(object, r.cfg.Validation)
	if r.keepsSpec != nil && r.keepsSpec(object) {
		for i, e := range errs {
			errs[i].Warning = e.Warning || strings.HasPrefix(e.Path, "spec.")
		}
	}
	if r.warn != nil {
		errs = append(errs, r.warn(object)...)
	}
	if _, wrong := validation.SplitWarnings(errs); len(wrong) > 0 {
		return nil, nil, &InvalidError{Object: r.kind.Singular() + "/" + m.Name, Fields: wrong}
	}
	return object, errs, nil
}

// writeResponse starts the response to a write with the warnings from admit. Further warnings may
// only be appended, because the details refer to the warnings by position.
func writeResponse(result musterv1.WriteResult, object spec.Object, warnings []validation.FieldError) kind.Response {
	resp := kind.Response{Result: result}
	resp.Warnings, _ = validation.SplitWarnings(warnings)
	for i, w := range warnings {
		detail := &musterv1.WarningDetail{Index: int32(i), Field: w.Path}
		if w.MissingKind != "" {
			detail.Reason = musterv1.WarningReason_WARNING_REASON_MISSING_OBJECT
			detail.MissingObject = &musterv1.ObjectReference{Kind: w.MissingKind, Namespace: object.ObjectMeta().Namespace, Name: w.MissingName}
		}
		resp.WarningDetails = append(resp.WarningDetails, detail)
	}
	return resp
}

// maxGeneratedNames limits how many names create tries for an object with only a generateName.
const maxGeneratedNames = 8

func (r *resource) create(ctx context.Context, req kind.Request) (resp kind.Response, err error) {
	for range maxGeneratedNames {
		object, warnings, admitErr := r.admit(req.Object)
		if admitErr != nil {
			return resp, admitErr
		}
		if resp, err = r.insert(ctx, req, object, warnings); !errors.Is(err, ErrExists) || req.Object.GetMeta().GetName() != "" {
			break
		}
	}
	return resp, err
}

// insert assigns a UID and a creation time to a validated object, and stores it. It returns
// ErrExists if the name is taken.
func (r *resource) insert(
	ctx context.Context, req kind.Request, object spec.Object, warnings []validation.FieldError,
) (kind.Response, error) {
	m := object.ObjectMeta()
	resp := writeResponse(musterv1.WriteResult_WRITE_RESULT_CREATED, object, warnings)
	if m.UID != "" {
		return resp, invalid("metadata.uid", "must be empty for a new "+r.kind.Singular())
	}
	if err := r.authorizeChange(ctx, nil, object); err != nil {
		return resp, err
	}
	m.UID = fleet.NewUID()
	m.CreateTime = r.deps.Now()
	m.Generation = 1
	if r.beforeWrite != nil {
		r.beforeWrite(req, nil, object, &resp)
	}
	deletions, err := r.deletionsFor(ctx, req, object, &resp)
	if errors.Is(err, errObsolete) {
		resp.Result = musterv1.WriteResult_WRITE_RESULT_UNCHANGED
		resp.Warnings = append(resp.Warnings, err.Error())
		r.respond(req, nil, object, 0, &resp)
		return resp, nil
	}
	if err != nil {
		return resp, err
	}
	revision, err := r.write(ctx, object, 0, req.ValidateOnly, deletions...)
	if errors.Is(err, store.ErrConflict) {
		err = fmt.Errorf("%s: %w", r.describe(m.Key()), ErrExists)
	}
	if err == nil {
		r.respond(req, nil, object, revision, &resp)
	}
	return resp, err
}

// deletionsFor returns the writes that make room for a new object, and adds a warning for each.
func (r *resource) deletionsFor(ctx context.Context, req kind.Request, object spec.Object, resp *kind.Response) ([]store.Write, error) {
	if r.makeRoom == nil {
		return nil, nil
	}
	names, err := r.makeRoom(ctx, req, object)
	var deletions []store.Write
	for _, name := range names {
		deletions = append(deletions, store.Write{Key: r.key(name)})
		resp.Warnings = append(resp.Warnings, "takes the room of the ended "+r.describe(name))
	}
	return deletions, err
}

func (r *resource) update(ctx context.Context, req kind.Request) (kind.Response, error) {
	if req.AllowMissing && req.Object != nil && req.Object.GetMeta().GetName() == "" {
		return r.create(ctx, req)
	}
	// A creation needs no read, because its write fails if the cache is behind.
	if r.seemsToCreate(req) {
		if resp, err := r.create(ctx, req); !errors.Is(err, ErrExists) {
			return resp, err
		}
	}
	object, warnings, err := r.admit(req.Object)
	resp := writeResponse(musterv1.WriteResult_WRITE_RESULT_UNCHANGED, object, warnings)
	if err != nil {
		return resp, err
	}
	m := object.ObjectMeta()
	old, revision, err := r.read(ctx, m.Key(), m.UID)
	switch {
	case errors.Is(err, store.ErrNotFound) && req.AllowMissing:
		return r.insert(ctx, req, object, warnings)
	case err != nil:
		return resp, err
	case old.ObjectMeta().Deleting():
		return resp, fmt.Errorf("%s: %w", r.describe(m.Key()), ErrDeleting)
	}
	if err := checkRevision(r.key(m.Key()), req.Object.GetMeta().GetRevision(), revision); err != nil {
		return resp, err
	}
	if err := r.authorizeChange(ctx, old, object); err != nil {
		return resp, err
	}
	if r.beforeWrite != nil {
		r.beforeWrite(req, old, object, &resp)
	}
	if _, errs := validation.SplitWarnings(r.kind.AdmitUpdate(old, object)); len(errs) > 0 {
		return resp, &InvalidError{Object: r.kind.Singular() + "/" + m.Name, Fields: errs}
	}
	keepIdentity(m, old.ObjectMeta())
	if !proto.Equal(r.kind.ToProto(old), r.kind.ToProto(object)) {
		resp.Result = musterv1.WriteResult_WRITE_RESULT_CONFIGURED
		m.Generation++
		if revision, err = r.write(ctx, object, revision, req.ValidateOnly); err != nil {
			return resp, err
		}
	}
	r.respond(req, old, object, revision, &resp)
	return resp, nil
}

// seemsToCreate reports whether an update stores a new object, according to the cache.
func (r *resource) seemsToCreate(req kind.Request) bool {
	if !req.AllowMissing || req.ValidateOnly || req.Object == nil {
		return false
	}
	meta := req.Object.GetMeta()
	name, err := objectName(meta.GetNamespace(), meta.GetName())
	return err == nil && meta.GetUid() == "" && r.deps.Cache.View().Lookup(r.key(name)) == nil
}

func (r *resource) respond(req kind.Request, old, object spec.Object, revision int64, resp *kind.Response) {
	resp.Object = r.toProto(r.deps.Cache.View(), object, revision)
	if r.afterWrite != nil {
		r.afterWrite(req, old, object, resp)
	}
}

// keepIdentity copies the metadata that users can't change from the old object to m. For a pod with
// an owner, this includes spec.OwnerLabels.
func keepIdentity(m, old *spec.Meta) {
	m.UID = old.UID
	m.CreateTime = old.CreateTime
	m.Owner = old.Owner
	m.Generation = old.Generation
	if m.UID == "" { // the stored object could not be decoded, so its UID is lost
		m.UID = fleet.NewUID()
		m.CreateTime = time.Now()
	}
	m.DeleteTime = old.DeleteTime
	m.DeleteGrace = old.DeleteGrace
	m.Revision = 0
	m.GenerateName = old.GenerateName
	if old.Owner == nil {
		return
	}
	labels := map[string]string{}
	maps.Copy(labels, m.Labels)
	for _, key := range spec.OwnerLabels {
		if value, ok := old.Labels[key]; ok {
			labels[key] = value
		}
	}
	m.Labels = labels
}

// read returns an object and its revision from the store, bypassing the cache. If uid is not empty,
// it must equal the object's UID.
func (r *resource) read(ctx context.Context, name spec.ObjectName, uid string) (spec.Object, int64, error) {
	object, revision, err := read[spec.Object](ctx, r.deps.Store, r.key(name))
	switch {
	case err != nil:
		return nil, 0, err
	case object == nil:
		return nil, 0, fmt.Errorf("%s: %w", r.describe(name), store.ErrNotFound)
	case uid != "" && uid != object.ObjectMeta().UID:
		return nil, 0, fmt.Errorf("%s: uid is %s, not %s: %w", r.describe(name), object.ObjectMeta().UID, uid, store.ErrConflict)
	}
	return object, revision, nil
}

// write stores an object and returns the new revision. It fails unless the stored object still has
// the given revision, which is 0 for a new object. With validateOnly, it stores nothing. The other
// writes are part of the same commit.
func (r *resource) write(
	ctx context.Context, object spec.Object, revision int64, validateOnly bool, others ...store.Write,
) (_ int64, err error) {
	if r.quota != nil {
		need, refused := r.quota.await(ctx, r, object)
		if refused != nil {
			return 0, refused
		}
		defer r.quota.release(ctx, need)
	}
	if r.reserve != nil {
		done, refused := r.reserve(object)
		if refused != nil {
			return 0, refused
		}
		defer func() { done(err) }()
	}
	if validateOnly {
		return revision, nil
	}
	own := store.Write{Key: r.key(object.ObjectMeta().Key()), Value: object}
	return r.commit(ctx, revision, slices.Insert(others, 0, own)...)
}

func (r *resource) delete(ctx context.Context, req kind.Request) (kind.Response, error) {
	name, err := objectName(req.Namespace, req.Name)
	if err != nil {
		return kind.Response{}, err
	}
	return retryOnConflict(func() (resp kind.Response, err error) {
		object, revision, err := r.read(ctx, name, req.UID)
		if err != nil {
			return resp, err
		}
		if err := checkRevision(r.key(name), req.Revision, revision); err != nil {
			return resp, err
		}
		if err := r.authorizeChange(ctx, object, nil); err != nil {
			return resp, err
		}
		writes := []store.Write{{Key: r.key(name)}}
		if r.deletion != nil {
			writes, object = r.deletion(object)
		}
		resp.Object = r.toProto(r.deps.Cache.View(), object, revision)
		if len(writes) > 0 {
			_, err = r.commit(ctx, revision, writes...)
		}
		return resp, err
	})
}
