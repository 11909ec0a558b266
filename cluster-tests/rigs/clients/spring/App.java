import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Instant;
import org.springframework.core.io.FileSystemResource;
import org.springframework.scheduling.concurrent.ThreadPoolTaskScheduler;
import org.springframework.vault.authentication.*;
import org.springframework.vault.client.*;
import org.springframework.vault.core.VaultTemplate;
import org.springframework.vault.support.*;

/** Logs in with the JWT in a file, and uses the key "k" for a number of seconds. Exits at the first failure. */
public class App {
    public static void main(String[] arguments) throws Exception {
        var server = VaultEndpoint.from(URI.create(System.getenv("VAULT_ADDR")));
        var trust = SslConfiguration.KeyStoreConfiguration.of(new FileSystemResource(System.getenv("VAULT_CACERT")), null, "PEM");
        var http = ClientHttpRequestFactoryFactory.create(new ClientOptions(), SslConfiguration.forTrustStore(trust));
        var rest = VaultClients.createRestTemplate(server, http);
        var timer = new ThreadPoolTaskScheduler();
        timer.setDaemon(true);
        timer.afterPropertiesSet();
        var jwt = Files.readString(Path.of(arguments[0]));
        var login = new JwtAuthentication(JwtAuthenticationOptions.builder().role("app").jwtSupplier(() -> jwt).build(), rest);
        var transit = new VaultTemplate(server, http, new LifecycleAwareSessionManager(login, timer, rest)).opsForTransit();

        var end = Instant.now().plusSeconds(Long.parseLong(arguments[1]));
        var rounds = 0;
        for (; Instant.now().isBefore(end); rounds++) {
            if (!transit.decrypt("k", transit.encrypt("k", "hello")).equals("hello")) {
                throw new AssertionError("wrong plaintext");
            }
            Thread.sleep(200);
        }
        System.out.println("Spring Vault has encrypted and decrypted " + rounds + " times");
    }
}
