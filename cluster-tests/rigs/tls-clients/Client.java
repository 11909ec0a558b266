import java.io.File;
import java.io.FileInputStream;
import java.io.IOException;
import java.net.URI;
import java.security.KeyStore;
import java.security.cert.CertificateException;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.time.Instant;
import java.util.Scanner;
import javax.net.ssl.HttpsURLConnection;
import javax.net.ssl.KeyManager;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLHandshakeException;
import javax.net.ssl.TrustManager;
import javax.net.ssl.TrustManagerFactory;

/** Requests URLs with Java's default certificate checks. check.sh describes the input and the output. */
final class Client {
    /** The server closes a connection whose handshake takes longer. */
    private static final Duration HANDSHAKE_TIMEOUT = Duration.ofSeconds(5);

    /** Trusts every certificate in a PEM file, whereas `keytool -importcert` imports only the first. */
    private static TrustManager[] trust(String path) throws Exception {
        var store = KeyStore.getInstance(KeyStore.getDefaultType());
        store.load(null, null);
        try (var file = new FileInputStream(path)) {
            for (var certificate : CertificateFactory.getInstance("X.509").generateCertificates(file)) {
                store.setCertificateEntry("certificate-" + store.size(), certificate);
            }
        }
        var factory = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        factory.init(store);
        return factory.getTrustManagers();
    }

    private static String request(KeyManager[] identity, String trusted, String url) throws Exception {
        var context = SSLContext.getInstance("TLS");
        context.init(identity, trust(trusted), null);
        var connection = (HttpsURLConnection) URI.create(url).toURL().openConnection();
        connection.setSSLSocketFactory(context.getSocketFactory());
        try {
            return String.valueOf(connection.getResponseCode());
        } catch (SSLHandshakeException error) {
            if (!(error.getCause() instanceof CertificateException)) {
                throw error;
            }
            System.err.println(error);
            return "untrusted";
        } finally {
            connection.disconnect();
        }
    }

    /** Repeats a handshake that took too long. On a busy machine, the first one does while Java loads its classes. */
    private static String requestInTime(KeyManager[] identity, String trusted, String url) throws Exception {
        var deadline = Instant.now().plus(HANDSHAKE_TIMEOUT);
        try {
            return request(identity, trusted, url);
        } catch (IOException error) {
            if (Instant.now().isBefore(deadline)) {
                throw error;
            }
            return request(identity, trusted, url);
        }
    }

    public static void main(String[] arguments) throws Exception {
        var password = "test-password".toCharArray();
        var identity = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
        identity.init(KeyStore.getInstance(new File("access/client.p12"), password), password);
        var input = new Scanner(System.in);
        while (input.hasNext()) {
            var trusted = input.next();
            var url = input.next();
            System.out.println(trusted + " " + url + " " + requestInTime(identity.getKeyManagers(), trusted, url));
        }
    }
}
