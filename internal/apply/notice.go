package apply

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
)

// noticeRecord says which parts of a notice its manifest had. People add to these parts during an
// incident, without the manifest.
type noticeRecord struct {
	// Updates has the digest of each update's message.
	Updates []string `json:"updates,omitempty"`
	HasEnd  bool     `json:"hasEnd,omitempty"`
}

// noticeRecordOf returns the zero value for other kinds than Notice.
func noticeRecordOf(manifest kind.Message) noticeRecord {
	notice, _ := manifest.(*musterv1.Notice)
	return noticeRecord{Updates: digests(notice.GetSpec().GetUpdates()), HasEnd: hasEnd(notice.GetSpec())}
}

// hasEnd reports whether a manifest says when its only window closes.
func hasEnd(manifest *musterv1.NoticeSpec) bool {
	hasLength := manifest.GetSchedule() == "" && manifest.GetDuration().AsDuration() != 0
	return hasLength || manifest.GetEndTime() != nil
}

func digests(updates []*musterv1.NoticeUpdate) (list []string) {
	for _, u := range updates {
		list = append(list, digest(u))
	}
	return list
}

func digest(u *musterv1.NoticeUpdate) string {
	sum := sha256.Sum256([]byte(u.GetMessage()))
	return hex.EncodeToString(sum[:6])
}

// keepPosted adds to a manifest what others have posted to the live notice: their updates, and the
// end of an Incident.
func keepPosted(manifest, live *musterv1.NoticeSpec, previous noticeRecord) {
	now := digests(manifest.GetUpdates())
	before := slices.Clone(previous.Updates)
	for _, u := range live.GetUpdates() {
		// The same text can be posted several times, so each update of a manifest stands for only
		// one live update.
		isInManifest := take(&now, digest(u))
		wasInManifest := take(&before, digest(u))
		if !isInManifest && !wasInManifest {
			manifest.Updates = append(manifest.Updates, u)
		}
	}
	isIncident := manifest.GetType() == musterv1.NoticeType_NOTICE_TYPE_INCIDENT
	isOpenEnded := isIncident && !hasEnd(manifest) && manifest.GetSchedule() == ""
	wasResolved := live.GetEndTime() != nil && !previous.HasEnd
	// A manifest that starts after the live end describes a new incident.
	if isOpenEnded && wasResolved && live.GetEndTime().AsTime().After(manifest.GetStartTime().AsTime()) {
		manifest.EndTime = live.GetEndTime()
	}
}

// take removes one occurrence of item from the list, and reports whether there was one.
func take(list *[]string, item string) bool {
	i := slices.Index(*list, item)
	if i >= 0 {
		*list = slices.Delete(*list, i, i+1)
	}
	return i >= 0
}
