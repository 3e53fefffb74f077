//go:build integration

package server

import (
	"net/http"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/stelelog/stele/topic/admin/internal/api"
)

func TestDestructiveOperationsDeclareTheirEffect(t *testing.T) {
	destroys := regexp.MustCompile(`(?i)\b(delet|remov|skip|reset|drop|discard|cancel|purg|trim|replay|retention|break|disabl|reclaim|forget)`)
	losesNothing := []string{
		"undeleteTopic", "cancelDecommission", // they undo
		"compactTopic",      // it only hastens what the topic's settings ask for
		"redirectScheduled", // it only moves records that would be discarded, because their topic is gone for good
	}
	for _, o := range Operations() {
		if o.Access < Change || strings.HasPrefix(o.Path(), api.DryRun) || slices.Contains(losesNothing, o.Name) {
			continue
		}
		if o.Method() == http.MethodDelete || o.Confirm != "" || destroys.MatchString(o.Name+" "+o.Summary) {
			assert.True(t, o.HasEffect(), "%s seems to delete, skip or reset: declare its effect", o.Name)
		}
		if o.HasEffect() && o.Result != nil {
			assert.Equal(t, reflect.Struct, o.Result.Kind(), "the result of %s has no room for its effect", o.Name)
		}
	}
}
