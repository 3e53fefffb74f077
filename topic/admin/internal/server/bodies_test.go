//go:build integration

package server

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

const putPath = "/topics/t/put"

var recordPaths = []string{putPath, "/transactions", "/ingress"}

// bodyFor returns the body with which a route writes one value, which must be escaped for JSON.
func bodyFor(path, value string) string {
	if path == putPath {
		return `{"key":"k","value":"` + value + `"}`
	}
	return `{"records":[{"topic":"t","value":"` + value + `"}]}`
}

func startWithTopic(t *testing.T) *lone {
	l := startLone(t)
	status, text := l.do(t, "POST", "/topics/t", `{"partitions": 1}`)
	require.Equal(t, http.StatusCreated, status, text)
	return l
}

// post returns the status of a request. Unless sized is set, the request does not state its length.
func (l *lone) post(path, body string, sized bool) int {
	var content io.Reader = strings.NewReader(body)
	if !sized {
		content = io.MultiReader(content)
	}

	w := httptest.NewRecorder()
	l.ServeHTTP(w, httptest.NewRequest("POST", l.url+path+"?timeout=2m", content))
	return w.Code
}

func TestRecordsInJSONHaveTheLimitsOfTheLibrary(t *testing.T) {
	longtest.Skip(t)
	l := startWithTopic(t)
	for path, limit := range map[string]int{putPath: api.MaxRecord, "/transactions": stele.MaxTxSize, "/ingress": api.MaxRecord} {
		assert.Equal(t, 200, l.post(path, bodyFor(path, strings.Repeat(`\"`, limit-1024)), true), path)

		status, text := l.do(t, "POST", path, bodyFor(path, strings.Repeat("x", limit+1)))
		assert.Equal(t, 400, status, path)
		assert.Contains(t, text, `"code":"too_large"`, path)
	}
}

func TestRecordsInJSONShareTheBudgetOfBodies(t *testing.T) {
	l := startWithTopic(t)
	large := strings.Repeat("x", 100_000)
	expect := func(status int, value string) {
		t.Helper()
		for _, path := range recordPaths {
			assert.Equal(t, status, l.post(path, bodyFor(path, value), true), path)
			assert.Equal(t, status, l.post(path, bodyFor(path, value), false), "%s without a length", path)
		}
	}

	expect(200, large)
	expect(400, large+`"`)

	// Every request has given its share back. Without any budget left, only small requests pass.
	require.True(t, l.bodies.take(maxBodies))
	expect(503, large)
	expect(200, "small")
}

func TestBodiesInJSONAreBounded(t *testing.T) {
	l := startWithTopic(t)
	assert.Equal(t, 413, l.post("/topics/other", strings.Repeat(" ", 100_000)+"{}", true), "a body without records stays small")

	endless := httptest.NewRequest("POST", l.url+"/ingress", strings.NewReader("{}"))
	endless.ContentLength = 1 << 62
	w := httptest.NewRecorder()
	l.ServeHTTP(w, endless)
	assert.Equal(t, 413, w.Code)

	// An empty record takes many times more memory than its JSON.
	many := `{"records":[` + strings.Repeat("{},", api.MaxRecords) + "{}]"
	for _, end := range []string{"}", `,"records":[]}`} {
		status, text := l.do(t, "POST", "/ingress", many+end)
		assert.Equal(t, 400, status)
		assert.Contains(t, text, "want at most 100000")
	}
}
