package cloudstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"gocloud.dev/blob"

	"github.com/stelelog/stele/internal/testkit/platform"
	"github.com/stelelog/stele/topic/archive"
)

func needScheme(t *testing.T, scheme string) {
	if !blob.DefaultURLMux().ValidBucketScheme(scheme) {
		t.Skipf("the build tags leave out the SDK for %s", scheme)
	}
}

// firstKey returns the first result of a listing.
func firstKey(t *testing.T, store archive.Store) (string, error) {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	for key, err := range store.List(ctx, "") {
		return key, err
	}
	return "", nil
}

// limitedS3 starts a mock of S3 whose policy allows only the path "shop" of the bucket "backups", and returns that
// location. Like S3 for a caller who may not list the bucket, it refuses requests for missing objects.
func limitedS3(t *testing.T) string {
	needScheme(t, "s3")
	isolateAWS(t)

	var objects sync.Map
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		key := strings.TrimPrefix(r.URL.Path, "/backups/")
		prefix := r.URL.Query().Get("prefix")
		data, exists := objects.Load(key)

		switch {
		case strings.HasPrefix(prefix, "shop/"):
			fmt.Fprint(w, "<ListBucketResult>")
			for key := range objects.Range {
				if strings.HasPrefix(key.(string), prefix) {
					fmt.Fprintf(w, "<Contents><Key>%s</Key><Size>1</Size><LastModified>2030-01-01T00:00:00Z</LastModified></Contents>", key)
				}
			}
			fmt.Fprint(w, "</ListBucketResult>")
		case r.Method == http.MethodPut && exists:
			refuse(w, http.StatusPreconditionFailed, "PreconditionFailed", "The object exists")
		case r.Method == http.MethodPut && strings.HasPrefix(key, "shop/"):
			body, _ := io.ReadAll(r.Body)
			objects.Store(key, body)
		case r.Method == http.MethodGet && exists && key != "shop/unreadable":
			_, _ = w.Write(data.([]byte))
		default:
			refuse(w, http.StatusForbidden, "AccessDenied", "Access Denied")
		}
	}))
	t.Cleanup(server.Close)
	return "s3://backups/shop?region=local&use_path_style=true&response_checksum_validation=when_required&endpoint=" + server.URL
}

func TestS3PolicyForThePath(t *testing.T) {
	location := limitedS3(t)
	t.Setenv("AWS_ACCESS_KEY_ID", "test")
	t.Setenv("AWS_SECRET_ACCESS_KEY", testSecret)
	store, err := archive.Open(t.Context(), location)
	require.NoError(t, err)

	_, err = store.Get(t.Context(), "missing")
	require.ErrorIs(t, err, fs.ErrNotExist)
	require.ErrorIs(t, store.Delete(t.Context(), "missing"), fs.ErrNotExist)
	require.NoError(t, archive.Init(t.Context(), store, "shop"))

	require.NoError(t, store.Create(t.Context(), "unreadable", []byte("x")))
	_, err = store.Get(t.Context(), "unreadable")
	require.ErrorIs(t, err, fs.ErrPermission)
	require.NotErrorIs(t, err, fs.ErrNotExist)
	require.ErrorIs(t, store.Delete(t.Context(), "unreadable"), fs.ErrPermission)
}

func TestS3CredentialsThatArriveLate(t *testing.T) {
	location := limitedS3(t)
	file := filepath.Join(t.TempDir(), "credentials")
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", file)
	store, err := archive.Open(t.Context(), location)
	require.NoError(t, err)
	require.ErrorContains(t, store.Create(t.Context(), "key", []byte("x")), "credentials")

	require.NoError(t, os.WriteFile(file, []byte("[default]\naws_access_key_id=test\naws_secret_access_key="+testSecret), 0o600))
	require.NoError(t, store.Create(t.Context(), "key", []byte("x")))
}

// inOwnProcess reports whether the test runs in a process of its own, without the caller's environment. If not,
// it runs the test in one. Google's libraries keep credentials and the metadata server's address for a process.
func inOwnProcess(t *testing.T) bool {
	const variable = "CLOUDSTORE_TEST_PROCESS"
	if os.Getenv(variable) != "" {
		return true
	}

	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = []string{variable + "=1", "HOME=" + t.TempDir()}
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return false
}

// mockGoogle makes a mock the process's metadata server, token server and Cloud Storage. Each bucket there has one
// object, named after the request's token. mockGoogle returns the contents of a credentials file.
func mockGoogle(t *testing.T) []byte {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		switch {
		case r.URL.Path == "/token":
			fmt.Fprint(w, `{"access_token": "of-file", "expires_in": 3600}`)
		case strings.HasSuffix(r.URL.Path, "/service-accounts/default/token"):
			fmt.Fprint(w, `{"access_token": "of-machine", "expires_in": 3600}`)
		case strings.HasPrefix(r.URL.Path, "/storage/"):
			token := strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
			fmt.Fprintf(w, `{"items": [{"name": "%stoken-%s"}]}`, r.URL.Query().Get("prefix"), token)
		default:
			http.NotFound(w, r)
		}
	}))
	t.Cleanup(server.Close)

	addr := server.Listener.Addr().String()
	t.Setenv("GCE_METADATA_HOST", addr)
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", addr)
	}
	http.DefaultTransport = &http.Transport{DialContext: dial, DialTLSContext: dial}

	return fmt.Appendf(nil, `{"type": "authorized_user", "refresh_token": %q, "token_uri": "%s/token"}`, testSecret, server.URL)
}

func requireToken(t *testing.T, store archive.Store, token string) {
	t.Helper()
	key, err := firstKey(t, store)
	require.NoError(t, err)
	require.Equal(t, "token-"+token, key)
}

func TestGoogleCredentials(t *testing.T) {
	needScheme(t, "gs")
	platform.NeedUnix(t, "a home directory in HOME")

	run := func(name string, test func(t *testing.T, credentials []byte)) {
		t.Run(name, func(t *testing.T) {
			if inOwnProcess(t) {
				test(t, mockGoogle(t))
			}
		})
	}

	run("late file", func(t *testing.T, credentials []byte) {
		file := filepath.Join(t.TempDir(), "late.json")
		t.Setenv("GOOGLE_APPLICATION_CREDENTIALS", file)
		store, err := archive.Open(t.Context(), "gs://backups/shop")
		require.NoError(t, err)

		_, err = store.Get(t.Context(), "key")
		require.ErrorContains(t, err, "late.json")
		require.NotErrorIs(t, err, fs.ErrNotExist)

		require.NoError(t, os.WriteFile(file, credentials[:len(credentials)/2], 0o600))
		_, err = firstKey(t, store)
		require.ErrorContains(t, err, "GOOGLE_APPLICATION_CREDENTIALS")
		require.NotContains(t, err.Error(), testSecret)

		require.NoError(t, os.WriteFile(file, credentials, 0o600))
		requireToken(t, store, "of-file")
	})

	run("no usable default", func(t *testing.T, credentials []byte) {
		file := filepath.Join(os.Getenv("HOME"), ".config/gcloud/application_default_credentials.json")
		require.NoError(t, os.MkdirAll(filepath.Dir(file), 0o700))
		require.NoError(t, os.WriteFile(file, nil, 0o600))
		_, err := archive.Open(t.Context(), "gs://backups/shop")
		require.ErrorContains(t, err, "Google's credentials")

		require.NoError(t, os.WriteFile(file, credentials, 0o600))
		store, err := archive.Open(t.Context(), "gs://backups/shop")
		require.NoError(t, err)
		requireToken(t, store, "of-file")
	})

	run("metadata server", func(t *testing.T, _ []byte) {
		store, err := archive.Open(t.Context(), "gs://backups/shop")
		require.NoError(t, err)
		requireToken(t, store, "of-machine")
	})

	run("none needed", func(t *testing.T, _ []byte) {
		t.Setenv("GOOGLE_APPLICATION_CREDENTIALS", filepath.Join(t.TempDir(), "missing.json"))
		for _, parameter := range []string{"anonymous=true", "access_id=-"} {
			store, err := archive.Open(t.Context(), "gs://backups/shop?"+parameter)
			require.NoError(t, err)
			requireToken(t, store, "")
		}
	})
}

func TestS3ServerThatDoesNotImplementAHeader(t *testing.T) {
	needScheme(t, "s3")
	isolateAWS(t)
	t.Setenv("AWS_ACCESS_KEY_ID", "test")
	t.Setenv("AWS_SECRET_ACCESS_KEY", testSecret)

	for message, firstAdvice := range map[string]string{
		"A header you provided implies functionality that is not implemented": "(an archive needs conditional writes", // Backblaze B2
		"x-amz-checksum-crc32 is not implemented":                             "(if the server refuses checksums",
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			refuse(w, http.StatusNotImplemented, "NotImplemented", message)
		}))
		defer server.Close()
		store, err := archive.Open(t.Context(), "s3://backups/shop?region=local&use_path_style=true&endpoint="+server.URL)
		require.NoError(t, err)

		err = store.Create(t.Context(), "key", []byte("x"))
		require.ErrorIs(t, err, errors.ErrUnsupported)
		require.ErrorContains(t, err, firstAdvice)
	}
}
