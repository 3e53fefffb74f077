package kafka

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// A topicID names one incarnation of a topic. The zero value is no ID.
type topicID = [16]byte

// firstVersionByID is the first version of Metadata that looks topics up by their IDs.
// Earlier ones have the field, but cannot respond without a name.
const firstVersionByID = 12

var errNoTopicID = refuse(errUnknownTopicID, "no topic has this ID")

// idOf returns the ID of t, or of offsetsTopic if t is nil.
func (s *server) idOf(t *metastore.Topic) topicID {
	if t == nil {
		return s.cluster
	}
	return t.Incarnation
}

// nameOf returns the name of the active topic with an ID, if the client may describe it.
func (c *call) nameOf(ctx context.Context, id topicID) (string, error) {
	if id == topicID(c.cluster) {
		return offsetsTopic, nil
	}

	stale := c.catchUp(ctx)
	t, err := c.env.Meta.TopicByIncarnation(storage.Incarnation(id))
	if err == nil && t.State == metastore.TopicActive {
		if err = c.checkTopic(ctx, Describe, t.Name); err == nil {
			return t.Name, nil
		}
	}

	switch {
	case errors.Is(err, errTopicDenied):
		return "", err
	case stale != nil:
		return "", stale
	}
	return "", errNoTopicID
}

// resolveIDs gives each topic of the request a name. It removes those whose IDs have none,
// and returns their results.
func (c *call) resolveIDs(ctx context.Context, req *kmsg.MetadataRequest) (failed []kmsg.MetadataResponseTopic) {
	named := req.Topics[:0]
	seen := map[topicID]bool{}
	for _, in := range req.Topics {
		switch byID := req.Version >= firstVersionByID && (in.Topic == nil || in.TopicID != topicID{}); {
		case !byID && in.Topic == nil:
			in.Topic = new("") // an invalid name
		case byID && seen[in.TopicID]:
			continue
		case byID:
			seen[in.TopicID] = true
			req.AllowAutoTopicCreation = false
			name, err := c.nameOf(ctx, in.TopicID)
			in.Topic = &name
			if err != nil {
				out := kmsg.NewMetadataResponseTopic()
				out.TopicID = in.TopicID
				out.ErrorCode = codeOf(err, errLeaderNotAvailable)
				failed = append(failed, out)
				continue
			}
		}
		named = append(named, in)
	}

	req.Topics = named
	return failed
}
