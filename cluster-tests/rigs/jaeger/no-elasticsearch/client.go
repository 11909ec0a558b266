// Package elasticsearch is a stub for the Elasticsearch client, for a Jaeger that keeps traces in memory. The real
// client has 840 packages, which take longer to build than the rest of Jaeger.
package elasticsearch

import (
	"errors"
	"net/http"

	"github.com/elastic/go-elasticsearch/v9/esapi"
)

type Config struct {
	Addresses                                 []string
	Username, Password                        string
	DiscoverNodesOnStart, CompressRequestBody bool
	Header                                    http.Header
	Transport                                 http.RoundTripper
}

type Client struct{ Indices *esapi.Indices }

func NewClient(Config) (*Client, error) { return nil, errors.New("built without Elasticsearch") }
